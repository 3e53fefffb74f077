//go:build integration

package clustertest

import (
	"flag"
	"fmt"
	"path"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

var (
	seeds = flag.Uint64("seeds", 1, "number of fault schedules")

	single       = testcluster.Options{Nodes: 1}
	compacted    = stele.TopicConfig{Compact: true}
	smallBatches = stele.ProducerConfig{MaxBatchBytes: 32 << 10}
)

const topics = testcluster.Dir + "/topics"

func TestReadAcrossHoles(t *testing.T) {
	run(t, testcluster.Options{Nodes: 2}, stele.TopicConfig{Compact: true, Replicas: 1}, func(t *testing.T, f *fixture) {
		f.compact(0) // empty
		var times []time.Time
		for i := range 30 {
			f.Sleep(5 * time.Millisecond)
			times = append(times, time.Now().Truncate(time.Millisecond))
			records := parse("a=1 b=2 a b= =3")
			if i%4 == 1 {
				records = f.random(5)
				records[0].Key, records[2].Key = []byte("a"), []byte("b")
			}
			f.write(f.producer(0, stele.ProducerConfig{Codec: stele.Codec(i % 3)}), records)
			if i%10 == 9 {
				f.compact(i / 10 % 2)
			}
		}
		holder := f.leader()
		f.Close(holder)
		f.Start(holder)
		f.WaitReady()
		want := f.latest()
		for from := range f.written {
			node := from % 2 // local and remote
			first, _ := slices.BinarySearch(want, from)
			require.Equal(t, want[first:], f.read(node, stele.FromOffset(stele.Offset(from))))
			if from%5 == 0 {
				require.Equal(t, want[first:], f.read(node, stele.FromTime(times[from/5])))
			}
		}
		require.Equal(t, want, f.read(0, stele.FromStart()))
		require.EqualValues(t, len(f.written), f.reader(0, stele.FromTime(time.Now())).Offset())
	})
}

// Property: K3
func TestTombstonesExpire(t *testing.T) {
	run(t, single, stele.TopicConfig{Compact: true, TombstoneAge: 10 * time.Second}, func(t *testing.T, f *fixture) {
		p := f.producer(0, stele.ProducerConfig{})
		f.write(p, parse("a=1 b=1"))
		slow, prompt := f.reader(0, stele.FromStart()), f.reader(0, stele.FromStart())
		f.offsets(slow.Records(f.ctx))
		f.offsets(prompt.Records(f.ctx))
		f.write(p, parse("a c= d"))
		f.Sleep(19 * time.Second)
		require.Equal(t, []int{1, 2, 3, 4}, f.read(0, stele.FromStart()))
		require.Equal(t, []int{2, 3, 4}, f.offsets(prompt.Records(f.ctx)))
		f.Sleep(10 * time.Second)
		require.Equal(t, []int{1, 3, 4}, f.read(0, stele.FromStart()), "an empty value and the last record stay")
		for range 2 {
			_, err := slow.Fetch(f.ctx, 1)
			require.ErrorIs(t, err, stele.ErrMissedDelete)
			require.ErrorIs(t, err, stele.ErrRefused)
		}
		f.Sleep(30 * time.Second)
		idle := f.files(0, topics, ".seg")
		require.Len(t, idle, 1, "old segments are removed")
		f.Sleep(30 * time.Second)
		require.Equal(t, idle, f.files(0, topics, ".seg"), "an idle partition is left alone")
	})
}

func TestCompactionStartsBySize(t *testing.T) {
	run(t, single, compacted, func(t *testing.T, f *fixture) {
		f.write(f.producer(0, smallBatches), f.random(1400))
		f.Eventually(func() bool { return f.status(0).LogBytes < 1<<20 }, "a pass")
		require.Equal(t, f.latest(), f.read(0, stele.FromStart()))
	})
}

func TestLargestRecord(t *testing.T) {
	longtest.Skip(t)
	run(t, testcluster.Options{}, compacted, func(t *testing.T, f *fixture) {
		records := parse("a=1 b=1 c=1")
		records[1].Value = make([]byte, topic.MaxRecordSize-1)
		f.write(f.producer(0, smallBatches), records)
		f.compact(0)
		require.Equal(t, f.latest(), f.read(0, stele.FromStart()))
	})
}

// Property: K1, K2
func TestInterruptedPasses(t *testing.T) {
	for seed := range *seeds {
		var countdown atomic.Int64 // entries that are applied before the next fault
		var struck chan struct{}
		opts := testcluster.Options{Seed: seed, Applied: func(_ int, g raftlog.GroupID, _ *raftlog.Entry) {
			if g != raftlog.MetadataGroup && countdown.Add(-1) == 0 {
				struck <- struct{}{}
			}
		}}
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			run(t, opts, compacted, func(t *testing.T, f *fixture) {
				struck = make(chan struct{}, 1) // in the bubble
				f.write(f.producer(0, smallBatches), f.random(300))
				for _, fault := range f.rand.Perm(4) {
					victim := f.leader()
					other := (victim + 1) % 3
					f.write(f.producer(other, smallBatches), f.random(30))
					countdown.Store(1 + f.rand.Int64N(11))
					node := f.Node(other)
					go func() { _ = node.CompactTopic(f.ctx, tp.Topic) }()
					<-struck
					[]func(int){f.Kill, f.PowerLoss, f.Isolate, func(int) { f.PowerLossAll(); f.StartAll() }}[fault](victim)
					require.Subset(t, f.read(other, stele.FromStart()), f.latest())
					f.write(f.producer(other, smallBatches), f.random(30))
					f.compact(other)
					f.Rejoin(victim)
					if f.Node(victim) == nil {
						f.Start(victim)
					}
					f.awaitReplica(victim, other)
					f.Isolate(victim) // its reader cannot fall back on another replica
					require.Equal(t, f.latest(), f.read(victim, stele.FromStart()))
					f.Rejoin(victim)
				}
				f.PowerLossAll()
				f.CompareOffline()
			})
		})
	}
}

// awaitReplica waits until a node serves the same log as another.
func (f *fixture) awaitReplica(node, like int) {
	f.EventuallyLong(func() bool {
		s := f.status(node)
		return s.Readable && !s.Target && int(s.HighWatermark) == len(f.written) && s.LogBytes == f.status(like).LogBytes
	}, "the replica catches up")
}

func TestMoveCompactedReplica(t *testing.T) {
	run(t, testcluster.Options{Nodes: 2}, stele.TopicConfig{Compact: true, Replicas: 1}, func(t *testing.T, f *fixture) {
		from, p := f.leader(), f.producer(0, smallBatches)
		f.write(p, f.random(100))
		f.compact(0)
		require.NoError(t, f.Node(0).MoveReplica(f.ctx, tp, f.Member(from).Name, f.Member(1-from).Name))
		for f.status(from).Topic != "" {
			f.write(p, f.random(5))
			f.compact(0)
		}
		require.Equal(t, f.latest(), f.read(1-from, stele.FromStart()))
	})
}

// Property: K2
func TestRepairCompactedReplica(t *testing.T) {
	run(t, testcluster.Options{}, compacted, func(t *testing.T, f *fixture) {
		f.write(f.producer(0, smallBatches), f.random(300))
		f.compact(0)
		f.Sleep(15 * time.Second) // old segments are removed
		for _, suffix := range []string{".aux", ".seg"} {
			f.Close(0)
			f.Damaged(0)
			f.Start(0)
			f.Eventually(func() bool { return f.status(0).Readable }, "the replica opens")
			for _, file := range f.files(0, topics, suffix) {
				require.NoError(t, f.Member(0).FS.Flip(file, 40, 0))
			}
			require.Equal(t, f.latest(), f.read(0, stele.FromStart()), suffix)
		}
		f.Sleep(130 * time.Second) // verification and audit
		for node := range 3 {
			require.NoError(t, f.status(node).Damage)
		}
		f.Isolate(0)
		require.Equal(t, f.latest(), f.read(0, stele.FromStart()))
		f.PowerLossAll()
		f.CompareOffline()
	})
}

func TestReadCompactedLogInQuarantine(t *testing.T) {
	run(t, single, compacted, func(t *testing.T, f *fixture) {
		p := f.producer(0, smallBatches)
		f.write(p, f.random(300))
		f.compact(0)
		f.Sleep(15 * time.Second)
		f.write(p, parse("x=1 y=2"))
		f.Close(0)
		disk, want := f.Member(0).FS, f.latest()
		off, err := storage.ReadOffline(disk, testcluster.Dir)
		require.NoError(t, err)
		live := f.files(0, topics, "")[0]
		dir := path.Join("quarantine", path.Base(live)+"~1")
		require.NoError(t, disk.MkdirAll(testcluster.Dir+"/quarantine", 0o755))
		require.NoError(t, disk.Rename(live, path.Join(testcluster.Dir, dir)))
		open := func(from int) *topic.QuarantineReader {
			frames, err := off.ReadQuarantined(dir, 0, 0)
			require.NoError(t, err)
			t.Cleanup(frames.Close)
			return topic.NewQuarantineReader(frames, stele.Offset(from))
		}
		require.Zero(t, open(0).Offset())
		require.Equal(t, want, f.offsets(open(0).Records(f.ctx)))
		require.Equal(t, want[100:], f.offsets(open(want[100]).Records(f.ctx)))

		for _, position := range []int64{10_000, 10} { // survivors, then also the entry that began the pass
			require.NoError(t, disk.Flip(f.files(0, testcluster.Dir+"/quarantine", ".seg")[0], position, 0))
			r := open(0)
			for _, err := range r.Records(f.ctx) {
				var damage *topic.QuarantineDamageError
				require.ErrorAs(t, err, &damage)
				require.Zero(t, damage.Offset)
			}
			require.True(t, r.Skip())
			lost, _ := slices.BinarySearch(want, int(r.Offset()))
			require.Less(t, lost, 100)
			require.Equal(t, want[lost:], f.offsets(r.Records(f.ctx)))
		}
	})
}

func TestDeleteRecords(t *testing.T) {
	run(t, testcluster.Options{}, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		remote := (f.leader() + 1) % 3
		f.write(f.producer(0, smallBatches), f.random(100))
		var out *stele.OutOfRangeError
		require.ErrorAs(t, f.Node(remote).DeleteRecords(f.ctx, tp, 101), &out)
		require.Equal(t, stele.OutOfRangeError{Topic: "t", Offset: 101, End: 100}, *out)
		_, err := f.Node(0).CreateQueue(f.ctx, tp.Topic, "q", stele.QueueConfig{Start: stele.FromOffset(50)})
		require.NoError(t, err)
		require.ErrorIs(t, f.Node(remote).DeleteRecords(f.ctx, tp, 51), stele.ErrRecordsHeld)
		require.Zero(t, f.status(f.leader()).Start)
		require.NoError(t, f.Node(0).DeleteQueue(f.ctx, tp.Topic, "q"))
		f.Eventually(func() bool { return f.Node(remote).DeleteRecords(f.ctx, tp, 51) == nil }, "the hold ends")
		for _, before := range []stele.Offset{98, 98, 3} {
			require.NoError(t, f.Node(remote).DeleteRecords(f.ctx, tp, before))
			require.Equal(t, []int{98, 99}, f.read(remote, stele.FromStart()))
		}
		f.PowerLossAll()
		f.StartAll()
		for node := range 3 {
			_, err := f.Node(node).NewReader(f.ctx, tp, stele.FromOffset(97))
			require.ErrorAs(t, err, &out)
		}
		require.NoError(t, f.Node(0).DeleteRecords(f.ctx, tp, 100))
		f.EventuallyLong(func() bool { return f.status(0).LogBytes < 1000 }, "the space is released")
		f.write(f.producer(0, smallBatches), parse("a=1"))
		require.Equal(t, []int{100}, f.read(0, stele.FromStart()))
	})
}

func TestInvalidCalls(t *testing.T) {
	run(t, single, compacted, func(t *testing.T, f *fixture) {
		n, p, one := f.Node(0), f.producer(0, smallBatches), parse("a=1")
		_, err := n.CreateTopic(f.ctx, "plain", stele.TopicConfig{})
		require.NoError(t, err)
		_, err = p.Produce(f.ctx, "t", one[0], stele.Record{})
		require.ErrorIs(t, err, stele.ErrKeyRequired)
		require.ErrorIs(t, p.ProduceIf(f.ctx, tp, 0, stele.Record{}), stele.ErrKeyRequired)
		for i, err := range []error{
			n.CompactTopic(f.ctx, "plain"),
			n.CompactTopic(f.ctx, "a/b"),
			n.DeleteRecords(f.ctx, tp, 0),
			n.DeleteRecords(f.ctx, stele.TopicPartition{Topic: "plain"}, -1),
			p.ProduceIf(f.ctx, tp, -1, one...),
			p.ProduceIf(f.ctx, tp, 0),
		} {
			require.ErrorAs(t, err, new(*stele.InvalidError), "call %d", i)
		}
		require.ErrorIs(t, n.CompactTopic(f.ctx, "none"), stele.ErrTopicNotFound)
		require.ErrorAs(t, n.DeleteRecords(f.ctx, stele.TopicPartition{Topic: "plain", Partition: 1}, 0), new(*stele.NoPartitionError))
		require.ErrorAs(t, p.ProduceIf(f.ctx, tp, 0, f.random(50)...), new(*stele.TooLargeError))
		require.NoError(t, p.ProduceIf(f.ctx, tp, 0, one...), "nothing was appended before")
	})
}
