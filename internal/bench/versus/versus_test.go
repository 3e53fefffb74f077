package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/bench/versus/result"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

const childVariable = "VERSUS_TEST_CHILD"

// TestMain lets the test binary serve as its own child process.
func TestMain(m *testing.M) {
	if os.Getenv(childVariable) != "" {
		main()
		return
	}
	os.Setenv(childVariable, "1")
	os.Exit(m.Run())
}

func TestCommand(t *testing.T) {
	t.Parallel()
	dir, out := t.TempDir(), filepath.Join(t.TempDir(), "results.jsonl")
	args := append(strings.Fields("-subjects stele -reps 1 -warmup 0 -duration 10ms -quiet 0 -dir"), dir, "-out", out)
	plan := filepath.Join(t.TempDir(), "plan")
	require.NoError(t, os.WriteFile(plan, []byte("-mode put -keys 50\n-mode get -keys 50 -writes 10 -continue"), 0o644))
	require.NoError(t, execute(append(args, "-plan", plan)))
	require.NoError(t, execute(append(args, "-durable=false")))

	f, err := os.Open(out)
	require.NoError(t, err)
	defer f.Close()
	results, err := result.Read(f)
	require.NoError(t, err)
	require.Len(t, results, 3)
	require.Positive(t, results[0].OpsPerS)
	require.Contains(t, results[0].Note, "default settings")
	require.Positive(t, results[0].Machine.CPUs)
	if runtime.GOOS == "linux" {
		require.Positive(t, results[0].Disk.Synced)
	}
	require.Contains(t, results[0].Extra, "fill_s")

	require.Positive(t, results[1].OpsPerS)
	require.NotContains(t, results[1].Extra, "fill_s", "the second cell reads the keys of the first")
	require.True(t, results[2].Unsupported)

	left, err := filepath.Glob(filepath.Join(dir, "*"))
	require.NoError(t, err)
	require.Equal(t, []string{filepath.Join(dir, "last-disk.log"), filepath.Join(dir, "last-stele.log")}, left)
}

// These modes restart or resize their cluster, so each needs its own.
func TestModesThatChangeTheCluster(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()

	for flags, figure := range map[string]string{
		"-mode rebuild -subjects stele -keys 300":   "rebuild_s",
		"-mode start -subjects stele":               "reopened_ms",
		"-mode start -subjects nats-tcp -nodes 1":   "reopened_ms",
		"-mode resize -subjects stele -nodes 1":     "remove_ms",
		"-mode resize -subjects etcd-grpc -nodes 1": "remove_ms",
		"-mode grown -subjects stele -nodes 1":      "reopened_ms",
		"-mode grown -subjects etcd-grpc -nodes 1":  "reopened_ms",
	} {
		t.Run(flags, func(t *testing.T) {
			o, err := defaultOptions().with(strings.Fields(flags + " -warmup 0 -duration 10ms"))
			require.NoError(t, err)
			cells, err := o.cells()
			require.NoError(t, err)

			r := newRun(cells[0], t.TempDir())
			err = within(t.Context(), time.Minute, r.measure)
			require.NoError(t, errors.Join(err, r.stop()))
			require.Positive(t, r.Extra[figure])
		})
	}
}

// TestSubjects runs each subject's modes briefly, one after another on one cluster.
func TestSubjects(t *testing.T) {
	t.Parallel()
	for subject, sequence := range map[string]string{
		"stele":          "group queue consume coldread tail seek produce keyed flood dedup propose put cas get watch grow transact-work commit decide backlog keys snapshot live idle failover",
		"nats-tcp":       "group queue consume tail seek produce live put cas transact transact-work",
		"dragonboat-tcp": "produce",
		"hraft-tcp":      "consume produce propose",
		"etcd-grpc":      "consume produce put cas get watch grow",
	} {
		t.Run(subject, func(t *testing.T) {
			if subject != "stele" {
				longtest.Skip(t)
			}
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			cell := result.Cell{
				Subject: subject, Nodes: 3, Partitions: 2, ValueSize: 64, Inflight: 4, Batch: 1, Rate: 1000,
				Durable: true, LoadBytes: 64 * 20, Duration: 20 * time.Millisecond,
			}
			first := newRun(cell, t.TempDir())
			err := first.start(ctx)
			defer first.subject.Close()
			require.NoError(t, err)
			for mode := range strings.FieldsSeq(sequence) {
				r := newRun(cell, first.dir)
				r.subject = first.subject
				err := modes[mode](r, ctx)
				if mode == "coldread" && errors.Is(err, errors.ErrUnsupported) {
					continue // Linux only
				}
				require.NoError(t, err, mode)
				require.Positive(t, float64(r.Ops)+r.Extra["gap_ms"]+r.Extra["goroutines"], mode)

				if mode == "put" || mode == "cas" || mode == "get" {
					r.Keys = 300
					require.NoError(t, modes[mode](r, ctx), "%s in a filled store", mode)
					require.Positive(t, r.Extra["fill_s"])
				}
			}
		})
	}
}

func TestRiver(t *testing.T) {
	longtest.Skip(t)

	// PostgreSQL's user must be able to reach the directory, which it could not below t.TempDir.
	dir, err := os.MkdirTemp("", "river-")
	require.NoError(t, err)
	defer os.RemoveAll(dir)

	r := newRun(result.Cell{
		Subject: "river", Nodes: 3, ValueSize: 64, Inflight: 4, Batch: 1, Durable: true, LoadBytes: 64 * 20, Duration: 20 * time.Millisecond,
	}, dir)
	defer func() { require.NoError(t, r.stop()) }()

	for _, r.Mode = range []string{"commit", "backlog", "decide"} {
		r.Ops = 0
		err := r.measure(t.Context())
		if errors.Is(err, errors.ErrUnsupported) {
			t.Skip(err)
		}
		require.NoError(t, err)
		require.Positive(t, r.Ops)
	}
}

func TestAClientsLinksAreDelayed(t *testing.T) {
	longtest.Skip(t)
	const delay = 5 * time.Millisecond
	unsupported := map[string][]string{"etcd-grpc": {"group", "queue", "tail", "seek"}, "nats-tcp -stale": {"watch"}}

	for _, subject := range []string{"stele", "stele -prefetch 8", "nats-tcp -stale", "etcd-grpc"} {
		t.Run(subject, func(t *testing.T) {
			flags := "-client -partitions 2 -inflight 2 -load-bytes 20480 -warmup 0 -duration 100ms -subjects " + subject
			o, err := defaultOptions().with(strings.Fields(flags + " -delay " + delay.String()))
			require.NoError(t, err)
			cells, err := o.cells()
			require.NoError(t, err)

			first := newRun(cells[0], t.TempDir())
			err = within(t.Context(), time.Minute, first.start)
			defer first.subject.Close()
			require.NoError(t, err)

			for _, mode := range clientModes {
				r := newRun(cells[0], first.dir)
				r.subject = first.subject
				err := within(t.Context(), time.Minute, func(ctx context.Context) error { return modes[mode](r, ctx) })
				if slices.Contains(unsupported[subject], mode) {
					require.ErrorIs(t, err, errors.ErrUnsupported)
					continue
				}
				require.NoError(t, err, mode)
				require.Positive(t, r.Ops, mode)

				// A write crosses four links from a client, and only two from the leader's node.
				if mode == "produce" || mode == "put" {
					require.Greater(t, r.P50us, 3.5*float64(delay.Microseconds()), mode)
				}
			}
		})
	}
}
