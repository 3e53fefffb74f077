package producer_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

var forwardSeeds = flag.Uint64("forward-seeds", 3, "seeds of TestForwardingKeepsOrderUnderFaults")

// interceptor runs in place of a node's calls. next makes the call.
type interceptor func(ctx context.Context, method string, next func() ([]byte, error)) ([]byte, error)

type interceptedCaller struct {
	topic.Caller
	with *atomic.Pointer[interceptor]
}

func (c interceptedCaller) Call(ctx context.Context, to raftlog.NodeID, method string, request []byte) ([]byte, error) {
	next := func() ([]byte, error) { return c.Caller.Call(ctx, to, method, request) }
	if f := c.with.Load(); f != nil && (method == "topic.forward" || method == "topic.collect") {
		return (*f)(ctx, method, next)
	}
	return next()
}

// forwardCluster has three nodes and the topic "orders".
type forwardCluster struct {
	*rig.Cluster
	orders metastore.Topic
	with   atomic.Pointer[interceptor]
}

func newForwardCluster(t *testing.T, partitions, replicas uint32, configure ...func(*topic.Config)) *forwardCluster {
	c := new(forwardCluster)
	c.Cluster = rig.StartForMoves(t, 3, 1, func(cfg *topic.Config) {
		cfg.Caller = interceptedCaller{cfg.Caller, &c.with}
		for _, f := range configure {
			f(cfg)
		}
	})
	var err error
	c.orders, err = c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Partitions: partitions, Replicas: replicas})
	require.NoError(t, err)
	c.Transfer(c.orders, c.orders.Partitions[0].Replicas[0].Node) // where nodes without a replica try first
	return c
}

func (c *forwardCluster) intercept(f interceptor) { c.with.Store(&f) }

// roles returns the nodes by their part in partition 0, which must have two replicas.
func (c *forwardCluster) roles() (leader, follower, outside *rig.Node) {
	leader = c.Leader("orders", 0)
	return leader, c.Follower(c.orders.Partitions[0], leader), c.Outside(c.orders.Partitions[0])
}

func (c *forwardCluster) claimedProducer(n *rig.Node, cfg topic.ProducerConfig) *topic.Producer {
	cfg.Name = "writer"
	p := rig.NewProducer(c.T, n, cfg)
	require.NoError(c.T, p.Claim(c.T.Context()))
	return p
}

func noError(t *testing.T) func(topic.Position, error) {
	return func(_ topic.Position, err error) {
		if err != nil {
			t.Error(err)
		}
	}
}

// Property: P4
func TestForwardingKeepsOrderUnderFaults(t *testing.T) {
	for seed := range *forwardSeeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c := newForwardCluster(t, 4, 3-uint32(seed%2))
				var calls atomic.Uint64
				c.intercept(func(_ context.Context, _ string, next func() ([]byte, error)) ([]byte, error) {
					rng := rand.New(rand.NewPCG(seed, calls.Add(1)))
					switch rng.IntN(16) {
					case 0:
						return nil, raftlog.Retry(errors.New("not sent"))
					case 1: // overtaken
						rig.Pass(time.Duration(rng.IntN(30)) * time.Millisecond)
					case 2: // delayed response
						defer rig.Pass(20 * time.Millisecond)
					case 3:
						_, _ = next()
						rig.Pass(100 * time.Millisecond)
						return nil, raftlog.Unknown(errors.New("response lost"))
					}
					return next()
				})
				n := c.Node(1)
				p := rig.NewProducer(t, n, topic.ProducerConfig{Acks: topic.Acks(seed % 3), MaxBatchBytes: 1024, MaxInFlight: 3})
				var want, checked [4][]string
				for i := range 400 {
					part, value := i%4, fmt.Sprintf("%0200d", i)
					want[part] = append(want[part], value)
					p.ProduceToAsync(t.Context(), "orders", uint32(part), rig.Record(value), func(at topic.Position, err error) {
						noError(t)(at, err)
						if at.Offset != topic.NoOffset && int(at.Offset) != i/4 {
							t.Errorf("record %d is at %v", i, at)
						}
						checked[part] = append(checked[part], value)
					})
					if i == 200 {
						c.Transfer(c.orders, c.Follower(c.orders.Partitions[0], c.Leader("orders", 0)).ID)
					}
					rig.Pass(200 * time.Microsecond)
				}
				require.NoError(t, p.Close(t.Context()))
				require.Equal(t, want, checked)
				for part := range want {
					require.Equal(t, want[part], n.Dump("orders", uint32(part)))
				}
				require.Positive(t, n.Topics.Stats().Retries)
				require.Zero(t, n.Topics.Stats().Lost)
			})
		})
	}
}

func TestStuckPartitionsDoNotHoldUpOthers(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := newForwardCluster(t, 9, 2)
		_, follower, n := c.roles()
		healthy, err := n.Topics.CreateTopic(t.Context(), "healthy", metastore.TopicConfig{Partitions: 3, Replicas: 1})
		require.NoError(t, err)
		p := c.claimedProducer(n, topic.ProducerConfig{})
		c.Isolate(follower.ID, true)
		for i := range uint32(9) {
			p.ProduceToAsync(t.Context(), "orders", i, rig.Record("stuck"), noError(t))
		}
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond) // virtual; ends before any election
		defer cancel()
		for range 10 {
			for i, part := range healthy.Partitions {
				if _, cut := part.On(follower.ID); !cut {
					_, err := p.ProduceTo(ctx, "healthy", uint32(i), rig.Record("x"))
					require.NoError(t, err)
				}
			}
		}
		c.Isolate(follower.ID, false)
		require.NoError(t, p.Close(t.Context()))
		require.Equal(t, []string{"stuck"}, n.Dump("orders", 0))
	})
}

func TestForwardingLeavesASilentLeader(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := newForwardCluster(t, 1, 3)
		leader := c.Leader("orders", 0)
		n := c.Follower(c.orders.Partitions[0], leader)
		p := c.claimedProducer(n, topic.ProducerConfig{})
		c.Isolate(leader.ID, true)
		ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second) // virtual; less than CallTimeout
		defer cancel()
		_, err := p.Produce(ctx, "orders", rig.Record("x"))
		require.NoError(t, err)
	})
}

func TestProducerFollowsLeaderTransfer(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := newForwardCluster(t, 1, 2)
		for role := range 3 {
			leader, follower, outside := c.roles()
			p := c.claimedProducer([]*rig.Node{leader, follower, outside}[role], topic.ProducerConfig{})
			_, err := p.Produce(t.Context(), "orders", rig.Record("a first write may wait for metadata"))
			require.NoError(t, err)
			rig.Pass(time.Second)
			id, _ := c.orders.Partitions[0].On(follower.ID)
			go leader.Group(c.orders.Incarnation, 0).TransferLeadership(t.Context(), id)
			synctest.Wait()
			began := time.Now()
			_, err = p.Produce(t.Context(), "orders", rig.Record("x"))
			require.NoError(t, err)
			hops := int(time.Since(began) / time.Millisecond) // virtual: a hop takes 1 ms
			require.Less(t, hops, 12, "role %d", role)
			require.Same(t, follower, c.Leader("orders", 0))
		}
	})
}

// TestKeyedProductionCounts guards the cost of 512 keyed records in flight.
func TestKeyedProductionCounts(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		const records = 8192
		c := newForwardCluster(t, 32, 3)
		n := c.Node(1)
		p := c.claimedProducer(n, topic.ProducerConfig{})
		window, check := make(chan struct{}, 512), noError(t)
		done := func(at topic.Position, err error) { check(at, err); <-window }
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		for i := range records {
			window <- struct{}{}
			p.ProduceAsync(t.Context(), "orders", topic.Record{Key: []byte{byte(i), byte(i >> 8)}}, done)
		}
		require.NoError(t, p.Flush(t.Context()))
		runtime.ReadMemStats(&after)
		s, allocs := n.Topics.Stats(), int(after.Mallocs-before.Mallocs)/records
		t.Logf("%d batches, %d forwarded in %d calls, %d allocations per record", s.Batches, s.Forwarded, s.ForwardCalls, allocs)
		require.Less(t, int(s.Batches), records/7)
		// Sharing depends on scheduling: a tenth normally, two thirds if goroutines yield often.
		require.Less(t, s.ForwardCalls, s.Forwarded*4/5)
		require.Less(t, allocs, 40)
		require.Zero(t, s.Retries)
	})
}

// One of the pipelined requests of a call is refused, or the call is canceled.
func TestPipelinedCallLeavesNoHole(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := newForwardCluster(t, 1, 2)
		_, n, _ := c.roles()
		records, values := sequentialRecords(20, 900)
		for round := range int64(12) {
			start := len(n.Dump("orders", 0))
			ctx, cancel := context.WithCancel(t.Context())
			var requests atomic.Int64
			c.intercept(func(_ context.Context, _ string, next func() ([]byte, error)) ([]byte, error) {
				if requests.Add(1) == 1+round/2 {
					if round%2 == 0 {
						return nil, raftlog.Refused(errors.New("injected"))
					}
					cancel()
				}
				return next()
			})
			p := rig.NewProducer(t, n, topic.ProducerConfig{MaxBatchBytes: 1024, MaxInFlight: 3})
			positions, err := p.Produce(ctx, "orders", records...)
			cancel()
			require.Error(t, err)
			require.NoError(t, p.Close(t.Context()))
			got := append([]string{}, n.Dump("orders", 0)[start:]...)
			require.Equal(t, values[:len(got)], got)
			for i := 0; round%2 == 0 && i < len(positions); i++ {
				require.Equal(t, i < len(got), positions[i].Offset != topic.NoOffset)
			}
		}
	})
}

// A failed collect call says nothing about the batch, so an anonymous producer must
// not send it again.
func TestFailedCollectIsUnknown(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := newForwardCluster(t, 1, 2)
		_, n, _ := c.roles()
		var failed atomic.Bool
		c.intercept(func(_ context.Context, method string, next func() ([]byte, error)) ([]byte, error) {
			if method == "topic.collect" && !failed.Swap(true) {
				return nil, raftlog.Retry(errors.New("not sent"))
			}
			return next()
		})
		p := rig.NewProducer(t, n, topic.ProducerConfig{Anonymous: true, Acks: topic.AcksLeader})
		p.ProduceAsync(t.Context(), "orders", rig.Record("once"), noError(t))
		require.ErrorIs(t, p.Close(t.Context()), raftlog.ErrOutcomeUnknown)
		rig.Pass(100 * time.Millisecond)
		require.Equal(t, []string{"once"}, n.Dump("orders", 0))
		require.EqualValues(t, 1, n.Topics.Stats().Lost)
	})
}
