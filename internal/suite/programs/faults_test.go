//go:build integration

package programs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"path"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

func drawFrom[T any](rng *rand.Rand, values ...T) T { return values[rng.IntN(len(values))] }

// drawConfig changes cfg as the seed says and describes the result. Zero is the default.
func drawConfig(seed uint64, cfg *stele.Config) string {
	rng := rand.New(rand.NewPCG(seed, math.MaxUint64))
	cfg.JournalBytes = drawFrom[int64](rng, 16<<10, 64<<10, 500_001, 2<<20)
	cfg.SegmentBytes = drawFrom[int64](rng, 4<<10, 10_001, 64<<10, 0)
	cfg.UncommittedBytes = drawFrom[int64](rng, 64<<10, 0)
	cfg.MaxOpenFiles = drawFrom(rng, 8, 0)
	cfg.Tick = drawFrom(rng, 0, 80*time.Millisecond, 150*time.Millisecond)
	cfg.ElectionTicks = drawFrom(rng, 6, 0, 15)
	cfg.HeartbeatTicks = drawFrom(rng, 0, 3)
	cfg.VerifyInterval = drawFrom(rng, time.Minute, time.Minute, 0)
	cfg.SweepInterval = drawFrom(rng, 5*time.Second, 0)
	cfg.MetadataCheckInterval = drawFrom(rng, 10*time.Second, 0)
	cfg.NoRebalance, cfg.NoLeaderRebalance = rng.IntN(4) == 0, rng.IntN(4) == 0
	cfg.MemoryBytes = drawFrom[int64](rng, 128<<20, 0)
	return fmt.Sprintf("journal %d, segment %d, uncommitted %d, files %d, tick %v (election %d, heartbeat %d), "+
		"verify %v, sweep %v, metadata check %v, no rebalance %v, no leader rebalance %v, memory %d",
		cfg.JournalBytes, cfg.SegmentBytes, cfg.UncommittedBytes, cfg.MaxOpenFiles, cfg.Tick, cfg.ElectionTicks, cfg.HeartbeatTicks,
		cfg.VerifyInterval, cfg.SweepInterval, cfg.MetadataCheckInterval, cfg.NoRebalance, cfg.NoLeaderRebalance, cfg.MemoryBytes)
}

// failOpens makes one member's file opens fail for a while. It must recover by itself.
func (p *program) failOpens() {
	i := pick(p.rng, p.members(p.well))
	part, d := drawFrom(p.rng, "/", "/", "/journal", "/topics", "/meta"), time.Second+shortOrLong(p.rng)/4
	p.note("    %s cannot open %s for %v", p.name(i), part, d)
	fs := p.c.Member(i).FS
	testcluster.ExhaustDescriptors(fs, part)
	p.c.Sleep(d)
	fs.SetHook(nil)
	p.c.Sleep(2 * time.Second) // blocked operations are retried
	r := p.c.Node(i).Readiness()
	require.NotEqual(p.c.T, stele.Failed, r.Code, "seed %d: %s", p.seed, r.Reason)
}

// clockFaults tracks the one case in which wrong clocks may end a duration early: the whole cluster
// was down, and a majority of the clocks says that it was for longer.
type clockFaults struct {
	offsets map[int]time.Duration // by member
	wasSlow map[int]bool
	largest time.Duration // offset so far
	fooled  time.Time     // when that may first have happened; zero if never
	excess  time.Duration // bounds the downtime that the clocks may have made up

	farJumps map[int]bool // members whose clocks have jumped by more than topic.ProducerExpiry
	// pastExpiry is set once there are two, which may be a majority. Clients read it.
	pastExpiry atomic.Bool
}

// jump moves a member's clock.
func (p *program) jump(member int, by time.Duration) {
	f := &p.clocks
	if f.offsets == nil {
		f.offsets, f.wasSlow, f.farJumps = map[int]time.Duration{}, map[int]bool{}, map[int]bool{}
	}
	if by.Abs() > topic.ProducerExpiry {
		f.farJumps[member] = true
		f.pastExpiry.Store(len(f.farJumps) >= 2)
	}
	f.offsets[member] += by
	if f.offsets[member] < 0 {
		f.wasSlow[member] = true
	}
	f.largest = max(f.largest, f.offsets[member].Abs())
	p.c.Jump(member, by)
}

// noteStart is called when member i has started.
func (p *program) noteStart(i int) {
	f, fast := &p.clocks, 0
	for j := range p.c.Size() {
		if j != i && p.c.Node(j) != nil {
			return
		}
		if f.offsets[j] > 0 {
			fast++
		}
	}
	if fast >= 2 || len(f.wasSlow) >= 2 {
		p.note("    a majority of the clocks may overstate the downtime")
		f.fooled, f.excess = cmp.Or(f.fooled, time.Now()), f.excess+2*f.largest
	}
}

// reliable reports whether durations had to be exact at a time.
func (f *clockFaults) reliable(at time.Time) bool { return f.fooled.IsZero() || at.Before(f.fooled) }

// jumpClock moves the wall clock of one member or of all, and sometimes corrects it later.
func (p *program) jumpClock() {
	members := []int{pick(p.rng, p.members(p.any))}
	by := drawFrom(p.rng, 2*time.Second, time.Hour, 365*24*time.Hour) * drawFrom[time.Duration](p.rng, 1, -1)
	back := p.rng.IntN(2) == 0
	if p.rng.IntN(3) == 0 {
		members = p.members(p.any)
	}
	for _, i := range members {
		p.note("    the clock of %s jumps by %v", p.name(i), by)
		p.jump(i, by)
	}
	if back {
		p.c.Sleep(shortOrLong(p.rng))
		p.note("    and back")
		for _, i := range members {
			p.jump(i, -by)
		}
	}
}

// damageWhileLagging lets one replica of a partition fall behind, damages a file
// of the second, and restarts those two without the third.
func (p *program) damageWhileLagging() {
	if !p.settles() {
		return
	}
	holders := p.holders(p.rng.IntN(partitionsUnderLoad))
	if len(holders) != 3 {
		return
	}
	p.rng.Shuffle(3, func(i, j int) { holders[i], holders[j] = holders[j], holders[i] })
	intact, lagging, damaged := holders[0], holders[1], holders[2]
	p.note("    %s lags, %s is damaged, %s returns last", p.name(lagging), p.name(damaged), p.name(intact))
	p.c.Kill(lagging)
	p.c.Sleep(5*time.Second + shortOrLong(p.rng)/4)
	p.c.Kill(intact)
	p.c.Kill(damaged)

	fs := p.c.Member(damaged).FS
	fatal, unrepaired := false, func() string { return "" }
	switch kind := p.rng.IntN(6); {
	case kind == 0:
		file := drawFrom(p.rng, "journal/checkpoint.0", "journal/checkpoint.1", "SYNCED")
		p.note("    a bit of %s flips", file)
		require.NoError(p.c.T, fs.Flip(path.Join(testcluster.Dir, file), p.rng.Int64N(64), 1))
	case kind <= 2 && p.c.Config(damaged).VerifyInterval != 0:
		unrepaired = p.corruptSegment(fs)
	default:
		fatal = true
		p.loseJournalTail(fs)
	}

	p.start(lagging)
	err := p.c.Open(damaged)
	if err == nil {
		p.startLoad(damaged)
	} else {
		p.note("    %s refuses to start: %v", p.name(damaged), err)
		require.True(p.c.T, fatal && errors.Is(err, stele.ErrRefused), "seed %d: %v", p.seed, err)
	}
	p.c.Sleep(8 * time.Second)
	p.start(intact)
	if err != nil {
		p.replaceDisk(damaged)
	}
	p.await(5*time.Minute, "the damage is repaired", unrepaired)
}

// holders returns the members with a replica of a partition under load, or nil
// if that cannot be learned now.
func (p *program) holders(partition int) []int {
	ctx, cancel := context.WithTimeout(p.c.T.Context(), callWithin)
	defer cancel()
	topic, err := p.c.Node(p.helper(-1)).DescribeTopic(ctx, "orders")
	if err != nil {
		return nil
	}
	var all []int
	for _, a := range topic.Partitions[partition].Replicas {
		all = append(all, p.members(func(i int) bool { return p.ids[i] == a.Node })...)
	}
	return all
}

func (p *program) loseJournalTail(fs *simfs.FS) {
	t := p.c.T
	file, rounds := testcluster.NewestJournal(t, fs)
	at := drawFrom(p.rng, rounds...) + drawFrom[int64](p.rng, 0, 0, 17, 70)
	how := drawFrom(p.rng, "truncated", "truncated", "zeroed", "zeroed", "deleted")
	p.note("    %s is %s (byte %d, %d rounds)", file.Path, how, at, len(rounds))
	switch how {
	case "truncated":
		require.NoError(t, fs.Truncate(file.Path, at))
	case "deleted":
		require.NoError(t, fs.Remove(file.Path))
	default:
		f, err := fs.OpenReadWrite(file.Path, vfs.WriteCategoryUnspecified)
		require.NoError(t, err)
		_, err = f.WriteAt(make([]byte, file.Bytes-at), at)
		require.NoError(t, errors.Join(err, f.Close()))
	}
}

// corruptSegment flips a bit in a partition log. The returned function describes
// the corruption until it is gone.
func (p *program) corruptSegment(fs *simfs.FS) (unrepaired func() string) {
	t := p.c.T
	off, err := storage.ReadOffline(fs, testcluster.Dir)
	require.NoError(t, err)
	segments := map[string]string{}
	for _, r := range off.Replicas {
		if r.Group == storage.MetadataGroup || r.Status != storage.ReplicaLive || r.Log.Reset != 0 {
			continue
		}
		dir := path.Join(testcluster.Dir, r.Dir)
		if _, err := fs.Stat(dir); err == nil {
			maps.Copy(segments, testcluster.Files(t, fs, dir, ".seg"))
		}
	}
	maps.DeleteFunc(segments, func(_, content string) bool { return content == "" })
	if len(segments) == 0 {
		return func() string { return "" }
	}
	name := drawFrom(p.rng, slices.Sorted(maps.Keys(segments))...)
	at := p.rng.Int64N(int64(len(segments[name])))
	p.note("    byte %d of %s is corrupt", at, name)
	require.NoError(t, fs.Flip(name, at, 1))
	return func() string {
		f, err := fs.Open(name)
		if err != nil {
			return "" // the log was replaced
		}
		defer f.Close()
		var b [1]byte
		if n, _ := f.ReadAt(b[:], at); n == 1 && b[0] != segments[name][at] {
			return name + " is corrupt"
		}
		return ""
	}
}
