package state_test

import (
	"bytes"
	"context"
	"io"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/state"
)

const plodderBytes = 70

// A plodder has snapshots of plodderBytes, and pauses after each byte that it restores or writes.
type plodder struct {
	ctx      context.Context
	pause    time.Duration
	restores atomic.Int64
}

func (p *plodder) Apply(state.Entry) (int, error) { return 0, nil }
func (p *plodder) Snapshot() (io.WriterTo, error) { return p, nil }

func (p *plodder) WriteTo(w io.Writer) (int64, error) {
	return plodderBytes, p.copy(w, bytes.NewReader(make([]byte, plodderBytes)))
}

func (p *plodder) Restore(r io.Reader) error {
	p.restores.Add(1)
	return p.copy(io.Discard, r)
}

func (p *plodder) copy(w io.Writer, r io.Reader) (err error) {
	for n := 0; n < plodderBytes && err == nil; n++ {
		if _, err = io.CopyN(w, r, 1); err == nil {
			err = clock.Sleep(p.ctx, p.pause, nil)
		}
	}
	return err
}

// duringRestore opens a copy that pauses after each byte, and takes a snapshot every five minutes until the
// given time has passed. It returns that copy, the result of opening it, and the start of the log.
func duringRestore(f fixture, pause, lasting time.Duration) (slow *plodder, opened chan error, start int64) {
	f.Allow(3 * time.Hour)
	f.ctx = f.Ctx
	cfg := state.Config{SnapshotBytes: 1 << 10}
	r := f.open(0, &plodder{ctx: f.ctx}, cfg)
	for range 3 {
		f.add(r, 1, 1<<10)
		time.Sleep(5 * time.Second)
	}

	slow = &plodder{ctx: f.T.Context(), pause: pause}
	opened = make(chan error, 1)
	go func() {
		_, err := state.Open(f.ctx, f.Node(0), "list", slow, state.Config{SnapshotBytes: 1 << 40})
		opened <- err
	}()

	for range lasting / (5 * time.Minute) {
		time.Sleep(5 * time.Minute)
		f.add(r, 1, 1<<10)
	}
	time.Sleep(time.Minute)
	return slow, opened, int64(f.start(0, r.Topic(), 0))
}

func TestARestoreKeepsItsHoldWhileItMakesProgress(t *testing.T) {
	longtest.SkipSlow(t)
	withCluster(t, 1, func(f fixture) {
		slow, opened, _ := duringRestore(f, time.Minute, 75*time.Minute)
		require.Len(f, opened, 1, "it has caught up")
		require.NoError(f, <-opened)
		require.EqualValues(f, 1, slow.restores.Load())
	})
}

func TestARestoreThatHangsLosesItsHold(t *testing.T) {
	longtest.SkipSlow(t)
	withCluster(t, 1, func(f fixture) {
		_, opened, start := duringRestore(f, 24*time.Hour, 65*time.Minute)
		require.Empty(f, opened)
		require.Greater(f, start, int64(20), "the log is trimmed again")
	})
}

func TestOnlyALongSnapshotThatStartsOverIsAProblem(t *testing.T) {
	for name, c := range map[string]struct {
		pause       time.Duration // of the snapshot that finishes
		interrupted bool
		listed      bool
	}{
		"long":                  {12 * time.Second, false, false},
		"short and interrupted": {time.Second, true, false},
		"long and interrupted":  {6 * time.Second, true, true},
	} {
		t.Run(name, func(t *testing.T) {
			longtest.SkipSlow(t)
			withCluster(t, 1, func(f fixture) {
				f.Allow(time.Hour)
				f.ctx = f.Ctx
				cfg := state.Config{SnapshotBytes: 1 << 10}
				f.add(f.open(0, &plodder{ctx: f.ctx}, state.Config{}), 1, 1<<10)

				if c.interrupted {
					r := f.open(0, &plodder{ctx: f.ctx, pause: time.Second / 2}, cfg)
					time.Sleep(10 * time.Second)
					require.NoError(f, r.Close(f.ctx))
				}

				r := f.open(0, &plodder{ctx: f.ctx, pause: c.pause}, cfg)
				isChunk := func(record stele.TopicRecord) bool { return bytes.Equal(record.Value, make([]byte, plodderBytes)) }
				listed := false
				require.True(f, virtual.Until(20*time.Minute, 15*time.Second, func() bool {
					problems, err := f.Node(0).Problems(f.ctx)
					require.NoError(f, err)
					listed = listed || len(problems) > 0
					return len(problems) == 0 && slices.ContainsFunc(f.Read(r.Topic()), isChunk)
				}))
				require.Equal(f, c.listed, listed)
			})
		})
	}
}
