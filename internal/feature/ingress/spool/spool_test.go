package spool

import (
	"bytes"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/deliver/outbox"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
)

var (
	seeds   = flag.Uint64("seeds", 20, "number of random histories")
	rewrite = flag.Bool("rewrite", false, "rewrite golden files")
)

// A fixture drives a spool without goroutines, and plays its targets.
type fixture struct {
	*Spool
	t        *testing.T
	fs       *simfs.FS
	last     [3]copystate.Mark
	received [3][]string
}

func newFixture(t *testing.T, seed uint64) *fixture { return (&fixture{t: t}).open(simfs.New(seed)) }

func (f *fixture) open(fs *simfs.FS) *fixture {
	s, err := Open(Config{FS: fs, Dir: "/in", Limit: 1 << 20, SegmentBytes: 2048, Clock: clock.System(), Logger: zap.NewNop(), Rand: rand.Uint64, OnAppend: func(ext.Partition) {}})
	require.NoError(f.t, err)
	f.Spool, f.fs = s, fs
	return f
}

func (f *fixture) accept(value string, size int, targets ...uint32) error {
	var items []copystate.Item
	for _, i := range targets {
		items = append(items, copystate.Item{To: ext.Partition{Index: i}, Batch: fmt.Appendf(nil, "%-*s", size, value)})
	}
	w, err := f.Append(items)
	if err != nil {
		return err
	}
	f.flush()
	f.clean()
	return <-w.Done
}

func (f *fixture) deliver(i uint32) []string {
	_, items, _ := f.Oldest(ext.Partition{Index: i}, 1<<30)
	for _, item := range items {
		if item.Mark.Compare(f.last[i]) > 0 {
			f.last[i], f.received[i] = item.Mark, append(f.received[i], string(bytes.TrimSpace(item.Batch)))
		}
		require.NoError(f.t, f.Settle(item.To, f.last[i], false))
	}
	return f.received[i]
}

// The clock stands still, so sequences depend on the files alone.
//
// Property: F1
func TestPowerLoss(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		for seed := range *seeds {
			f, rng, n := newFixture(t, seed), rand.New(rand.NewPCG(seed, 0)), 0
			var acked [3][]string
			for range 8 {
				f.fs.SetHook(simfs.CrashAt(f.fs.Ops() + 1 + rng.Int64N(90)))
				for {
					n++
					value, size, targets := fmt.Sprintf("%04d", n), rng.IntN(700), []uint32{0}
					if rng.IntN(4) == 0 {
						size, targets = 0, []uint32{1, 2} // stuck, so they are moved
					}
					if f.accept(value, size, targets...) != nil {
						break
					}
					for _, i := range targets {
						acked[i] = append(acked[i], value)
					}
					if rng.IntN(2) == 0 {
						f.deliver(0)
					}
				}
				f.open(f.fs.Crash(simfs.Survival(rng.IntN(4)))).deliver(0)
				require.Zero(t, f.Corrupt(), "seed %d", seed)
			}
			for i := range uint32(3) {
				got := f.deliver(i)
				require.IsIncreasing(t, got, "seed %d", seed)
				for _, value := range acked[i] {
					require.True(t, slices.Contains(got, value), "seed %d: %s", seed, value)
				}
			}
			require.Equal(t, f.received[1], f.received[2], "seed %d: an append is atomic", seed)
			require.Zero(t, f.Backlog())
		}
	})
}

// Property: F4
func TestStuckTargetPinsOnlyItsItems(t *testing.T) {
	f := newFixture(t, 1)
	for range 50 {
		require.NoError(t, f.accept("stuck", 0, 1))
		require.NoError(t, f.accept("x", 2000, 0))
		f.deliver(0)
	}
	files, err := f.fs.List("/in")
	require.NoError(t, err)
	require.Less(t, len(files), 10)
	f.flush()
	backlog := f.Backlog()
	require.Equal(t, backlog, f.open(f.fs.Crash(simfs.Strict)).Backlog())
	require.Len(t, f.deliver(1), 50)
}

func TestLimits(t *testing.T) {
	f := newFixture(t, 1)
	require.NoError(t, f.accept("a", 300<<10, 0))
	require.ErrorIs(t, f.accept("b", 0, 1, 0), outbox.ErrFull)
	require.ErrorIs(t, f.accept("c", 800<<10, 1), outbox.ErrFull)
	require.NoError(t, f.accept("d", 0, 1))
	require.Equal(t, []string{"d"}, f.deliver(1))
}

func TestRestoredDirectoryDiscardsNothing(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		f := newFixture(t, 1)
		require.NoError(t, f.accept("a", 0, 0))
		backup := f.fs.Image(simfs.Strict)
		require.NoError(t, f.accept("b", 0, 0))
		require.NoError(t, f.accept("c", 0, 0))
		f.deliver(0)
		require.ErrorContains(t, f.open(backup).Settle(ext.Partition{}, f.last[0], false), "set back")
		time.Sleep(time.Second)
		require.NoError(t, f.open(backup).accept("d", 0, 0))
		require.Equal(t, []string{"a", "b", "c", "d"}, f.deliver(0))
	})
}

func TestCorruptionLosesOnlyItsFrame(t *testing.T) {
	for offset := range int64(41) { // every byte of the first frame
		f := newFixture(t, 1)
		require.NoError(t, f.accept("a", 0, 0))
		require.NoError(t, f.accept("b", 0, 0))
		path := f.writer.segments[0].path
		require.NoError(t, f.fs.Flip(path, offset, 1))
		require.Equal(t, []string{"b"}, f.open(f.fs).deliver(0))
		require.Equal(t, 1, f.Corrupt())
		require.NoError(t, f.accept("c", 0, 0))
		_, err := f.fs.Stat(path + corruptSuffix)
		require.NoError(t, err)
	}
}

func TestFailedWriteStopsAppendsButNotDelivery(t *testing.T) {
	f := newFixture(t, 1)
	require.NoError(t, f.accept("a", 0, 0))
	f.fs.SetHook(func(simfs.Op) error { return syscall.EIO })
	require.ErrorIs(t, f.accept("b", 0, 0), raftlog.ErrOutcomeUnknown)
	f.fs.SetHook(nil)
	require.ErrorIs(t, f.accept("c", 0, 0), raftlog.ErrRetry)
	require.Equal(t, []string{"a"}, f.deliver(0))
	require.Zero(t, f.Backlog())
}

func sampleFrame() ([]byte, []placed) {
	to := ext.Partition{Incarnation: [16]byte{1, 2}, Index: 3}
	return encodeFrame(7, 0, []copystate.Item{{To: to, Mark: copystate.Mark{Sequence: 300}, Batch: []byte("batch")}, {To: to, Mark: copystate.Mark{Sequence: 299}}})
}

func TestFormat(t *testing.T) {
	const path = "testdata/segment-v1.golden"
	frame, places := sampleFrame()
	got := fmt.Appendf(nil, "%s\n%x\n", segmentName(places[0].To.Incarnation, 7), frame)
	if *rewrite {
		require.NoError(t, os.WriteFile(path, got, 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), string(got))
}

func FuzzSegment(f *testing.F) {
	frame, _ := sampleFrame()
	f.Add(frame)
	f.Add(frame[:20])
	f.Fuzz(func(t *testing.T, before []byte) {
		frame, places := encodeFrame(7, len(before), []copystate.Item{{Batch: []byte("last")}})
		if c, err := decodeSegment(7, slices.Concat(before, frame)); err == nil {
			require.Equal(t, places[0], c.items[len(c.items)-1])
		}
	})
}
