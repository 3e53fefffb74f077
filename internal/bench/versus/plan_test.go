package main

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func planOf(flags string) ([]part, error) {
	args := strings.Fields(flags)
	o, err := defaultOptions().with(args)
	if err != nil {
		return nil, err
	}
	return planFor(o, args)
}

func TestSubjectsAlternate(t *testing.T) {
	parts, err := planOf("-subjects stele,nats-tcp")
	require.NoError(t, err)
	var order []string
	for _, j := range parts[0].jobs {
		order = append(order, fmt.Sprint(j.cell.Subject, j.cell.Rep))
	}
	require.Equal(t, strings.Fields("stele0 nats-tcp0 stele1 nats-tcp1 stele2 nats-tcp2"), order)
}

func TestCellsOfAPartAlternate(t *testing.T) {
	parts, err := parsePlan("-subjects stele -reps 2\n-mode keyed -subjects stele -reps 2", defaultOptions(), nil)
	require.NoError(t, err)
	var order []string
	for _, j := range parts[0].jobs {
		order = append(order, j.cell.Mode)
	}
	require.Equal(t, strings.Fields("produce keyed produce keyed"), order)
}

func TestALineContinuesTheProcessOfItsSubject(t *testing.T) {
	const first = "-mode put -keys 9 -subjects stele,nats-tcp -reps 1\n"
	parts, err := parsePlan(first+"-mode get -keys 9 -subjects stele,etcd-grpc -reps 1 -continue", defaultOptions(), nil)
	require.NoError(t, err)

	var order []string
	for _, j := range parts[0].jobs {
		order = append(order, fmt.Sprint(j.cell.Subject, len(j.cells())))
	}
	require.Equal(t, strings.Fields("stele2 nats-tcp1 etcd-grpc1"), order)

	_, err = parsePlan(first+"-mode get -keys 10 -subjects stele -continue", defaultOptions(), nil)
	require.ErrorContains(t, err, "the keys of the previous line")
}

func TestThePublishedPlan(t *testing.T) {
	_, err := planOf("-plan readme.plan")
	require.NoError(t, err)

	parts, err := planOf("-plan readme.plan -preset filled")
	require.NoError(t, err)
	require.Len(t, parts, 1)
	require.Len(t, parts[0].jobs, 6, "two stores are filled for puts, and two for each of two runs of both rows of reads")
}

func TestPreset(t *testing.T) {
	_, err := planOf("-preset all")
	require.NoError(t, err)

	_, err = planOf("-preset active -partitions 500") // invalid for the queue part
	require.NoError(t, err)

	parts, err := planOf("-preset queue,group -duration 7ms")
	require.NoError(t, err)
	require.Len(t, parts, 2)
	for i, mode := range []string{"queue", "group"} {
		require.Equal(t, mode, parts[i].jobs[0].cell.Mode)
		require.Equal(t, 7*time.Millisecond, parts[i].jobs[0].cell.Duration)
	}
}

func TestBadFlags(t *testing.T) {
	for flags, want := range map[string]string{
		"-mode fast":                   `-mode is "fast"`,
		"-subjects stele,kafka":        `-subjects has "kafka"`,
		"-partitions 1,0":              "-partitions is 0, want at least 1",
		"-mode latency -value-size 4":  "-value-size is 4, want at least 8",
		"-mode queue -partitions 3":    "-inflight is 1, want at least 3",
		"-preset none":                 `-preset has "none"`,
		"-peer-batch 64 -inflight 100": "-peer-batch is 64, want a divisor of -inflight",
		"-peer-batch 1 -mode live":     "with -mode produce",
		"-disk-limit -1":               "-disk-limit is -1, want at least 0",
		"-codec gzip":                  `-codec is "gzip", want one of auto, s2, zstd`,
		"-values xml":                  `-values is "xml"`,
		"-arrivals 10 -mode cas":       "-arrivals is 10, want no batching and a -mode of produce",
		"-client -mode idle":           `-mode is "idle", want one of produce, group`,
		"-writes 10":                   "-writes is 10, want 0 to 100, with -mode get",
		"-mode get -stale":             `-subjects has "etcd-grpc", want Stele or NATS`,
		"stele":                        `unexpected argument "stele"`,
	} {
		_, err := planOf(flags)
		require.ErrorContains(t, err, want)
	}
}
