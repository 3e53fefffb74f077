package fetch_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/access/tap"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/feature/deliver/fetch"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

func TestMain(m *testing.M) { testmain.Run(m) }

// A source is a node with one topic, whose reads a test can count and disturb.
type source struct {
	tap.Source
	t        *testing.T
	topic    metastore.Topic
	producer *topic.Producer

	share int            // bytes; a Fetcher buffers a quarter
	start storage.Offset // earlier records count as removed
	hung  []uint32       // partitions on another node, which does not answer
	read  atomic.Int64   // bytes

	roundTrip time.Duration // if not 0, all partitions seem to be on another node
}

// newSource writes one batch of n records with values of size bytes to each partition.
func newSource(t *testing.T, partitions uint32, n, size int) *source {
	c := rig.Start(t, 1, 1)
	c.WaitCaughtUp()
	s := &source{Source: c.Node(1).Topics.Internals(), t: t, topic: c.Create("orders", partitions), share: 64 << 20}
	s.producer = rig.NewProducer(t, c.Node(1), topic.ProducerConfig{Codec: topic.CodecNone})
	for i := range partitions {
		s.write(i, n, size)
	}
	return s
}

func (s *source) write(partition uint32, n, size int) {
	records := slices.Repeat([]topic.Record{{Value: make([]byte, size)}}, n)
	_, err := s.producer.ProduceTo(s.t.Context(), "orders", partition, records...)
	require.NoError(s.t, err)
}

func (s *source) Share(int) int { return s.share }

func (s *source) Open(t *metastore.Topic, partition uint32) tap.Log {
	return log{s.Source.Open(t, partition), s, slices.Contains(s.hung, partition)}
}

type log struct {
	tap.Log
	source *source
	hung   bool
}

func (l log) Await(ctx context.Context, offset storage.Offset) (storage.NodeID, error) {
	if l.hung {
		return 2, nil
	}
	node, err := l.Log.Await(ctx, offset)
	if l.source.roundTrip > 0 {
		node = 3
	}
	return node, err
}

func (l log) Bounds(ctx context.Context) (start, end storage.Offset, err error) {
	start, end, err = l.Log.Bounds(ctx)
	return max(start, l.source.start), end, err
}

func (l log) Read(ctx context.Context, _ storage.NodeID, from ext.Position, maxBytes int) (tap.Read, error) {
	if l.hung {
		<-ctx.Done()
		return tap.Read{}, ctx.Err()
	}
	if from.Offset < l.source.start {
		return tap.Read{}, &topic.OutOfRangeError{Offset: from.Offset, Start: l.source.start, End: 1 << 20}
	}
	time.Sleep(l.source.roundTrip)
	got, err := l.Log.Read(ctx, l.source.Env().Node, from, maxBytes)
	l.source.read.Add(int64(len(got.Batches)))
	return got, err
}

// fetcher starts a stream like the given one for each partition, in order.
func (s *source) fetcher(turnRecords int, like fetch.Stream) *fetch.Fetcher {
	f := fetch.New(s.t.Context(), s, turnRecords)
	for i := range uint32(len(s.topic.Partitions)) {
		stream := like
		stream.Topic, stream.Index = &s.topic, i
		f.Start(s.t.Context(), &stream)
		rig.Pass(10 * time.Millisecond)
	}
	return f
}

// drain describes the steps until none comes for a second. A record is "partition/offset".
func drain(f *fetch.Fetcher) (steps []string) {
	for {
		switch step, ok := f.Next(new(topic.Record)); {
		case !ok:
			select {
			case <-f.Ready():
			case <-time.After(time.Second):
				return steps
			}
		case step.IsRecord:
			steps = append(steps, fmt.Sprint(step.Stream.Index, "/", step.At.Offset-1))
		case step.Err != nil:
			steps = append(steps, fmt.Sprintf("%T", step.Err))
		case step.Skipped > 0:
			steps = append(steps, fmt.Sprint("skipped ", step.Skipped))
		case step.Last:
			steps = append(steps, "end")
		}
	}
}

func TestPartitionsTakeTurns(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		f := newSource(t, 3, 3, 1).fetcher(2, fetch.Stream{})
		require.Equal(t, strings.Fields("0/0 0/1 1/0 1/1 2/0 2/1 0/2 1/2 2/2"), drain(f))
	})
}

func TestBuffersStayWithinTheBudget(t *testing.T) {
	const partitions, batch, budget = 20, 16 << 10, 64 << 10
	virtual.Test(t, func(t *testing.T) {
		s := newSource(t, partitions, 1, batch)
		s.share = 4 * budget
		f := s.fetcher(1, fetch.Stream{})
		require.InDelta(t, budget, s.read.Load(), batch+1000, "the budget, and one read beyond it")
		require.Len(t, drain(f), partitions)
	})
}

func TestRemoteReadsOfFullBatchesStayWithinTheBudget(t *testing.T) {
	const partitions, batch, budget = 24, 1000 << 10, 2 << 20
	virtual.Test(t, func(t *testing.T) {
		s := newSource(t, partitions, 1, batch)
		s.share = 4 * budget
		s.roundTrip = 200 * time.Millisecond
		f := s.fetcher(1, fetch.Stream{})
		rig.Pass(5 * time.Second)
		require.InDelta(t, budget, s.read.Load(), batch+1000, "the budget, and one read beyond it")
		require.Len(t, drain(f), partitions)
	})
}

func TestFullBatchesAfterSmallOnesStayWithinTheBudget(t *testing.T) {
	const partitions, batch, share = 24, 1000 << 10, 4 << 20
	virtual.Test(t, func(t *testing.T) {
		s := newSource(t, partitions, 1, 1)
		s.share = share

		// Other fetchers leave room for only two extra reads.
		taken := 0
		for taken < 100 && s.BeginExtraRead() {
			taken++
		}
		require.Equal(t, 24, taken, "full batches in three quarters of 32 MiB")
		s.EndExtraRead()
		s.EndExtraRead()

		s.roundTrip = 200 * time.Millisecond
		f := s.fetcher(1, fetch.Stream{})
		require.Len(t, drain(f), partitions)

		// The small batch is read first, so the other reads queue up and then start together.
		s.write(0, 1, 1)
		rig.Pass(time.Millisecond)
		for i := range uint32(partitions) {
			s.write(i, 1, batch)
		}
		rig.Pass(5 * time.Second)
		require.Greater(t, s.read.Load(), int64(3*batch), "the reads were concurrent")
		require.Less(t, s.read.Load(), int64(5*batch), "one batch fits the buffer, and three reads were in flight")
		require.Len(t, drain(f), partitions+1)
		require.Equal(t, []bool{true, true, false}, []bool{s.BeginExtraRead(), s.BeginExtraRead(), s.BeginExtraRead()})
	})
}

func TestOnlyPromptReadsShareARoundTrip(t *testing.T) {
	const partitions, batch, roundTrips = 96, 1000, 8

	// batchesRead returns the number of batches that have arrived after the round trips.
	batchesRead := func(roundTrip time.Duration) (batches int64) {
		virtual.Test(t, func(t *testing.T) {
			s := newSource(t, partitions, 1, batch)
			s.roundTrip = roundTrip

			f := fetch.New(t.Context(), s, 1)
			for i := range uint32(partitions) {
				f.Start(t.Context(), &fetch.Stream{Topic: &s.topic, Index: i})
			}

			rig.Pass(roundTrips*roundTrip + roundTrip/2)
			batches = s.read.Load() / batch
			require.Len(t, drain(f), partitions)
		})
		return batches
	}

	require.Greater(t, batchesRead(200*time.Millisecond), int64(3*roundTrips), "prompt reads overlap")
	require.EqualValues(t, roundTrips, batchesRead(300*time.Millisecond), "slow reads go one at a time")
}

func TestAHungNodeDelaysOnlyItsPartitions(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := newSource(t, 4, 1, 1)
		s.hung = []uint32{0, 2}
		require.Equal(t, []string{"1/0", "3/0"}, drain(s.fetcher(1, fetch.Stream{})))
	})
}

func TestRemovedRecords(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := newSource(t, 1, 4, 1)
		s.start = 3
		require.Equal(t, []string{fmt.Sprintf("%T", &topic.OutOfRangeError{})}, drain(s.fetcher(1, fetch.Stream{})))
		require.Equal(t, []string{"skipped 3", "0/3"}, drain(s.fetcher(1, fetch.Stream{SkipRemoved: true})))
		require.Equal(t, []string{"0/3"}, drain(s.fetcher(1, fetch.Stream{From: ext.Oldest()})), "a new reader has missed nothing")
		require.Equal(t, []string{"0/3", "end"}, drain(s.fetcher(1, fetch.Stream{From: ext.Oldest(), Bounded: func() {}})))
	})
}

func TestGatherOvertakesCallsThatHang(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		began := time.Now()
		fetch.Gather(500, func(int) { time.Sleep(time.Minute); calls.Add(1) })
		require.EqualValues(t, 500, calls.Load())
		require.Less(t, time.Since(began), time.Minute+time.Second)
	})
}

func TestCheckTopics(t *testing.T) {
	require.NoError(t, fetch.CheckTopics("Topics", []string{"b", "a", "c"}, 3))
	for names, want := range map[string]string{"": "0 topics", "a b c d": "4 topics", "a b a": `"a" twice`} {
		var invalid *metastore.InvalidError
		require.ErrorAs(t, fetch.CheckTopics("Topics", strings.Fields(names), 3), &invalid)
		require.Equal(t, want, invalid.Value)
	}
}
