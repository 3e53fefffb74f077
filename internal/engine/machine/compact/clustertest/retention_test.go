//go:build integration

package clustertest

import (
	"bytes"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

func (f *fixture) update(node int, change func(*stele.TopicConfig)) {
	f.T.Helper()
	_, err := f.Node(node).UpdateTopic(f.ctx, tp.Topic, change)
	require.NoError(f.T, err)
}

func setCompact(on bool) func(*stele.TopicConfig) {
	return func(c *stele.TopicConfig) { c.Compact = on }
}

func (f *fixture) start(node int) int {
	f.T.Helper()
	ranges, err := f.Node(node).Offsets(f.ctx, tp.Topic)
	require.NoError(f.T, err)
	return int(ranges[0].Start)
}

// from returns the offsets that are at least start.
func from(offsets []int, start int) []int {
	i, _ := slices.BinarySearch(offsets, start)
	return offsets[i:]
}

func TestCompactionWithAge(t *testing.T) {
	run(t, single, stele.TopicConfig{Compact: true, Retention: stele.Retention{Age: 10 * time.Second}}, func(t *testing.T, f *fixture) {
		p := f.producer(0, smallBatches)
		f.write(p, parse("old=1"))
		f.Sleep(8 * time.Second)
		f.write(p, parse("a=1 a=2 a=3 b=1"))
		f.compact(0)
		require.Equal(t, []int{0, 3, 4}, f.read(0, stele.FromStart()))

		f.Eventually(func() bool { return f.start(0) > 0 }, "the first record expires")
		require.Equal(t, []int{3, 4}, f.read(0, stele.FromOffset(1)), "a reader in the hole has missed nothing")
		_, err := f.Node(0).NewReader(f.ctx, tp, stele.FromOffset(0))
		require.ErrorAs(t, err, new(*stele.OutOfRangeError))
		f.write(p, f.random(100))
		f.compact(0)
		require.NoError(t, f.Node(0).DeleteRecords(f.ctx, tp, 50))
		f.PowerLossAll()
		f.StartAll()
		require.Equal(t, from(f.latest(), 50), f.read(0, stele.FromStart()))

		f.EventuallyLong(func() bool { return f.start(0) == 105 && f.status(0).LogBytes < 2000 }, "all space is released")
		f.write(f.producer(0, smallBatches), parse("a=4 a=5"))
		f.compact(0)
		require.Equal(t, []int{106}, f.read(0, stele.FromStart()))
	})
}

func TestCompactionWithBytes(t *testing.T) {
	const limit = 1 << 20
	run(t, single, stele.TopicConfig{Compact: true}, func(t *testing.T, f *fixture) {
		p := f.producer(0, smallBatches)
		for i := range 100 {
			f.write(p, []stele.Record{{Key: fmt.Append(nil, i), Value: make([]byte, 64<<10), Timestamp: time.UnixMilli(1)}})
		}
		f.compact(0)
		_, err := f.Node(0).SetRetention(f.ctx, tp.Topic, stele.Retention{Bytes: limit})
		require.NoError(t, err)
		f.EventuallyLong(func() bool { return f.status(0).LogBytes < 2*limit }, "the log shrinks")
		f.Sleep(12 * time.Second)
		kept := f.read(0, stele.FromStart())
		require.Equal(t, from(f.latest(), f.start(0)), kept)
		require.GreaterOrEqual(t, len(kept), limit/(65<<10))
	})
}

func TestCompactionLags(t *testing.T) {
	run(t, single, stele.TopicConfig{Compact: true, MinCompactionLag: 5 * time.Second}, func(t *testing.T, f *fixture) {
		p := f.producer(0, smallBatches)
		f.write(p, parse("a=1 a=2"))
		f.Sleep(6 * time.Second)
		f.write(p, parse("a=3 a=4"))
		f.compact(0)
		require.Equal(t, []int{1, 2, 3}, f.read(0, stele.FromStart()))
		f.update(0, func(c *stele.TopicConfig) { c.MaxCompactionLag = 8 * time.Second })
		f.EventuallyLong(func() bool { return slices.Equal([]int{3}, f.read(0, stele.FromStart())) }, "a pass starts by itself")
	})
}

// TestPolicyChanges turns compaction on in a log that retention has trimmed, and off again.
func TestPolicyChanges(t *testing.T) {
	run(t, testcluster.Options{}, stele.TopicConfig{Retention: stele.Retention{Bytes: 256 << 10}}, func(t *testing.T, f *fixture) {
		down := (f.leader() + 1) % 3
		up := (down + 1) % 3
		p := f.producer(up, smallBatches)
		f.write(p, f.random(200))
		f.EventuallyLong(func() bool { return f.start(up) > 0 }, "retention trims the log")
		f.update(up, func(c *stele.TopicConfig) { c.Retention = stele.Retention{} })
		f.Close(down)
		start := f.start(up)
		f.update(up, setCompact(true))
		_, err := p.Produce(f.ctx, tp.Topic, stele.Record{})
		require.ErrorIs(t, err, stele.ErrKeyRequired)
		f.compact(up)
		require.Equal(t, start, f.start(up), "removed records must not look like a hole")
		want := from(f.latest(), start)

		f.update(up, setCompact(false))
		require.ErrorAs(t, f.Node(up).CompactTopic(f.ctx, tp.Topic), new(*stele.InvalidError))
		f.write(p, append(parse("a=1 a=2"), stele.Record{Timestamp: time.UnixMilli(1)}))
		want = append(want, 200, 201, 202)
		f.PowerLossAll()
		f.StartAll()
		f.awaitReplica(down, up)
		for node := range 3 {
			require.Equal(t, want, f.read(node, stele.FromOffset(stele.Offset(start))))
		}
		_, err = f.Node(0).CreateQueue(f.ctx, tp.Topic, "q", stele.QueueConfig{})
		require.ErrorAs(t, err, new(*stele.InvalidError))

		f.update(0, func(c *stele.TopicConfig) { c.Retention.Bytes = 256 << 10 })
		f.write(f.producer(0, smallBatches), f.random(250))
		f.EventuallyLong(func() bool { return f.start(0) > 203 && f.status(0).LogBytes < 600<<10 }, "retention works again")
		require.Len(t, f.read(0, stele.FromStart()), len(f.written)-f.start(0))
	})
}

func TestHoldersSurviveCompactionBeingTurnedOn(t *testing.T) {
	run(t, single, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		n := f.Node(0)
		q, err := n.CreateQueue(f.ctx, tp.Topic, "q", stele.QueueConfig{Start: stele.FromOffset(0)})
		require.NoError(t, err)
		f.write(f.producer(0, smallBatches), parse("a=1 a=2 a=3"))
		f.update(0, func(c *stele.TopicConfig) { c.Compact, c.Retention.Age = true, time.Second })
		require.ErrorIs(t, n.CompactTopic(f.ctx, tp.Topic), stele.ErrRecordsHeld)
		for _, want := range []string{"1", "2", "3"} {
			got, err := q.Receive(f.ctx, 1)
			require.NoError(t, err)
			require.Equal(t, want, string(got[0].Value))
			require.NoError(t, q.Ack(f.ctx, got[0]))
		}
		f.EventuallyLong(func() bool { return f.start(0) == 3 }, "the records expire")
	})
}

func TestUpdateTopic(t *testing.T) {
	run(t, single, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		n, p := f.Node(0), f.producer(0, stele.ProducerConfig{})
		large := []stele.Record{{Key: []byte("k"), Value: make([]byte, 2000), Timestamp: time.UnixMilli(1)}}
		f.write(p, large)
		f.update(0, func(c *stele.TopicConfig) { c.MaxRecordBytes = 1000 })
		_, err := p.Produce(f.ctx, tp.Topic, large...)
		require.ErrorAs(t, err, new(*stele.TooLargeError))
		f.update(0, func(c *stele.TopicConfig) { c.MaxRecordBytes, c.MaxBatchBytes = 0, 3000 })
		f.write(p, large)
		require.ErrorAs(t, p.ProduceIf(f.ctx, tp, 2, large[0], large[0]), new(*stele.TooLargeError))

		var writers sync.WaitGroup
		for _, change := range []func(*stele.TopicConfig){
			func(c *stele.TopicConfig) { c.MaxBatchBytes = 4000 }, func(c *stele.TopicConfig) { c.Retention.Bytes = 1 << 30 },
		} {
			writers.Go(func() {
				_, err := n.UpdateTopic(f.ctx, tp.Topic, change)
				assert.NoError(t, err)
			})
		}
		writers.Wait()
		got, err := n.DescribeTopic(f.ctx, tp.Topic)
		require.NoError(t, err)
		require.Equal(t, []int64{4000, 1 << 30}, []int64{int64(got.Config.MaxBatchBytes), got.Config.Retention.Bytes})

		_, err = n.CreateTopic(f.ctx, "child", stele.TopicConfig{MaxBatchBytes: 4000})
		require.NoError(t, err)
		require.NoError(t, n.Attach(f.ctx, tp.Topic, "child", stele.AttachConfig{}))
		for i, bad := range []struct {
			name   string
			change func(*stele.TopicConfig)
		}{
			{"t", nil},
			{"t", func(c *stele.TopicConfig) { c.Partitions = 2 }},
			{"t", func(c *stele.TopicConfig) { c.Replicas = 2 }},
			{"t", func(c *stele.TopicConfig) { c.MaxBatchBytes = 1 }},
			{"t", func(c *stele.TopicConfig) { c.Retention.Age = -1 }},
			{"t", func(c *stele.TopicConfig) { c.MinCompactionLag = time.Second }},
			{"t", func(c *stele.TopicConfig) {
				c.Compact, c.MinCompactionLag, c.MaxCompactionLag = true, time.Hour, time.Minute
			}},
			{"t", func(c *stele.TopicConfig) { c.Properties = string(bytes.Repeat([]byte("x"), 5000)) }},
			{"t", func(c *stele.TopicConfig) { c.MaxBatchBytes = 5000 }},
			{"child", func(c *stele.TopicConfig) { c.MaxRecordBytes = 1000 }},
			{"child", setCompact(true)},
		} {
			_, err := n.UpdateTopic(f.ctx, bad.name, bad.change)
			require.ErrorAs(t, err, new(*stele.InvalidError), "case %d", i)
		}
		_, err = n.UpdateTopic(f.ctx, "none", setCompact(true))
		require.ErrorIs(t, err, stele.ErrTopicNotFound)
	})
}

// TestRandomPolicyChanges checks that the latest record of each key from the start on is
// served, whatever the settings were and whichever node failed.
func TestRandomPolicyChanges(t *testing.T) {
	longtest.Skip(t)
	for seed := range uint64(12) {
		run(t, testcluster.Options{Seed: seed + 1}, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
			start := 0
			for range 25 {
				node := f.rand.IntN(3)
				p := f.producer(node, smallBatches)
				f.write(p, f.random(1+f.rand.IntN(80)))
				compact := f.rand.IntN(3) > 0
				f.update(node, func(c *stele.TopicConfig) {
					c.Compact, c.Retention = compact, []stele.Retention{{}, {Age: 20 * time.Second}, {Bytes: 300 << 10}}[f.rand.IntN(3)]
				})
				if compact {
					f.compact(node)
				}
				f.Sleep(time.Duration(f.rand.IntN(12)) * time.Second)
				if f.rand.IntN(4) == 0 {
					f.PowerLossAll()
					f.StartAll()
				}
				f.update(node, func(c *stele.TopicConfig) { c.Retention = stele.Retention{} })
				f.Sleep(time.Second)
				require.GreaterOrEqual(t, f.start(node), start, "seed %d", seed)
				if start = f.start(node); start < len(f.written) {
					require.Subset(t, f.read(f.rand.IntN(3), stele.FromOffset(stele.Offset(start))), from(f.latest(), start), "seed %d", seed)
				}
			}
		})
	}
}
