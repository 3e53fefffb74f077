package queue_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
	"github.com/stelelog/stele/transport"
)

// A tap counts a node's requests to queue leaders, and can delay their responses.
type tap struct {
	transport.Transport
	calls  atomic.Int64
	bytes  atomic.Int64 // of responses
	delay  atomic.Int64 // added to each request, in nanoseconds
	gate   atomic.Pointer[chan struct{}]
	silent atomic.Pointer[string] // an address that never answers
}

func (t *tap) Call(ctx context.Context, addr, method string, request []byte) ([]byte, error) {
	if method != "topic.request" {
		return t.Transport.Call(ctx, addr, method, request)
	}
	if silent := t.silent.Load(); silent != nil && *silent == addr {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	t.calls.Add(1)
	gate := t.gate.Swap(nil)
	time.Sleep(time.Duration(t.delay.Load()))
	response, err := t.Transport.Call(ctx, addr, method, request)
	t.bytes.Add(int64(len(response)))
	if gate != nil {
		select {
		case <-*gate:
		case <-ctx.Done():
		}
	}
	return response, err
}

// hold delays the response to the next request until release is called.
func (t *tap) hold() (release func()) {
	gate := make(chan struct{})
	t.gate.Store(&gate)
	return func() { close(gate) }
}

// onClient returns a copy of f that uses a new client, and the client's tap.
func (f *fixture) onClient(c *topictest.Cluster) (*fixture, *tap) {
	t := new(tap)
	client := *f
	client.use(c.Connect(func(cfg *stele.ClientConfig) {
		t.Transport = cfg.Transport
		cfg.Transport = t
	}))
	t.calls.Store(0)
	return &client, t
}

// withRemoteLeader runs test on a node that does not lead the only partition, which
// has n records. The first of them is already acknowledged.
func withRemoteLeader(t *testing.T, n int, test func(*fixture, *tap)) {
	virtual.Test(t, func(t *testing.T) {
		taps := map[string]*tap{}
		c := topictest.Start(t, 2, func(cfg *stele.Config) {
			taps[cfg.Name] = &tap{Transport: cfg.Transport}
			cfg.Transport = taps[cfg.Name]
		})
		f := newFixture(t, c.Node(0), stele.TopicConfig{Replicas: 1}, stele.QueueConfig{})
		remote := 1 - c.Leader("tasks", 0)
		f.use(c.Node(remote))
		f.produce(0, numbered(0, n)...)
		require.NoError(f, f.q.Ack(f.ctx, f.receive(1)...))
		tap := taps[fmt.Sprint("node-", remote)]
		tap.calls.Store(0)
		test(f, tap)
	})
}

func TestConcurrentCallsShareARequest(t *testing.T) {
	withRemoteLeader(t, 100, func(f *fixture, tap *tap) {
		held := f.receive(10)
		require.NoError(f, f.q.Nack(f.ctx, time.Hour, held[5]))
		tap.calls.Store(0)
		release := tap.hold()
		var callers sync.WaitGroup
		var returned atomic.Int64
		withdrawn, withdraw := context.WithCancel(f.ctx)
		acks, got := make([]error, len(held)), make([][]stele.QueueMessage, 4)
		for i, m := range held {
			ctx := f.ctx
			if i == 7 {
				ctx = withdrawn
			}
			callers.Go(func() { acks[i] = f.q.Ack(ctx, m); returned.Add(1) })
			synctest.Wait()
		}
		for i := range got {
			callers.Go(func() { got[i], _ = f.q.Receive(f.ctx, i+1) })
		}
		synctest.Wait()
		require.Zero(f, returned.Load(), "Ack waits for the leader")
		withdraw()
		synctest.Wait()
		release()
		callers.Wait()

		require.EqualValues(f, 2, tap.calls.Load())
		require.ErrorIs(f, acks[5], stele.ErrStaleReceipt)
		require.Equal(f, stele.OutcomeRetry, stele.OutcomeOf(acks[7]))
		acks[5], acks[7] = nil, nil
		require.Equal(f, make([]error, len(held)), acks)
		for i, messages := range got {
			require.Len(f, messages, i+1)
			require.NoError(f, f.q.Ack(f.ctx, messages...))
		}
		s := f.status()
		require.Equal(f, []int64{1 + 8 + 10, 1, 1}, []int64{s.Acked, s.Leased, s.Delayed})
	})
}

func TestStalledRequest(t *testing.T) {
	withRemoteLeader(t, 3, func(f *fixture, tap *tap) {
		m := f.receive(1)
		release := tap.hold()
		f.receivesNothing(time.Second)
		ctx, cancel := context.WithTimeout(f.ctx, time.Second)
		defer cancel()
		require.NoError(f, f.q.Ack(ctx, m...), "later calls go around it")
		require.EqualValues(f, 1, f.status().Leased)
		release()
		require.Equal(f, 1, f.receive(1)[0].Attempt, "its lease is released")
	})
}

func TestRunLeasesWithItsAck(t *testing.T) {
	withRemoteLeader(t, 30, func(f *fixture, tap *tap) {
		ctx, cancel := context.WithCancel(f.ctx)
		defer cancel()
		var handled int64
		require.ErrorIs(f, f.q.Run(ctx, func(context.Context, stele.QueueMessage) error {
			time.Sleep(10 * time.Millisecond) // shorter jobs are leased in pairs
			handled++
			assert.Equal(f, handled, tap.calls.Load(), "one request per record")
			if handled == 20 {
				s := f.status()
				assert.Equal(f, []int64{20, 1}, []int64{s.Acked, s.Leased}, "no ack is outstanding, and nothing is prefetched")
				release := tap.hold()
				time.AfterFunc(time.Millisecond, func() { cancel(); release() })
			}
			return nil
		}), context.Canceled)
		require.EqualValues(f, 20, handled)
		require.Zero(f, f.status().Leased, "the lease that came after the stop is released")
		m := f.receive(1)[0]
		require.Equal(f, []any{"21", 1}, []any{string(m.Value), m.Attempt})
	})
}

func TestPartitionsTakeTurns(t *testing.T) {
	withNode(t, stele.TopicConfig{Partitions: 2}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
		f.produce(0, numbered(0, 2000)...)
		f.produce(1, numbered(0, 2000)...)
		f.receive(1)
		synctest.Wait() // both partitions are known to have records
		require.NotEqual(f, f.receive(600)[0].Partition, f.receive(600)[0].Partition)

		ctx, cancel := context.WithCancel(f.ctx)
		defer cancel()
		var seen [2]int
		require.ErrorIs(f, f.q.Run(ctx, func(_ context.Context, m stele.QueueMessage) error {
			time.Sleep(100 * time.Millisecond)
			seen[m.Partition]++
			if seen[0]+seen[1] == 6 {
				cancel()
			}
			return nil
		}), context.Canceled)
		require.Equal(f, [2]int{3, 3}, seen)
	})
}
