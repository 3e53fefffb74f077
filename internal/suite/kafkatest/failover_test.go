package kafkatest

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/platform"
)

// TestFailover kills the node that coordinates a group of two and leads a partition,
// while each client produces and consumes.
func TestFailover(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	// The runs mostly wait for the clients' timers, so they ignore the limit on parallel tests.
	var runs sync.WaitGroup
	defer runs.Wait()
	for _, client := range clients {
		runs.Go(func() { t.Run(client.name, func(t *testing.T) { failover(t, client) }) })
	}
}

func failover(t *testing.T, client client) {
	if client.name == "kcat" {
		longtest.Program(t, "kcat")
		platform.NeedUnix(t, "signals")
	}
	const topic, group, step = "orders", "billing", 30
	c := start(t, 3)
	c.create(topic, stele.TopicConfig{Partitions: 6})
	send, err := client.producer(t, c.addrs, topic)
	require.NoError(t, err)

	ctx, stop := context.WithCancel(c.ctx)
	var mu sync.Mutex
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	consumed := map[string]bool{}
	var shares [2]atomic.Int64
	for i := range shares {
		running.Go(func() {
			assert.NoError(t, client.consume(t, ctx, c.addrs, topic, group, func(v string) {
				mu.Lock()
				defer mu.Unlock()
				consumed[v] = true
				shares[i].Add(1)
			}))
		})
	}
	var acked, last atomic.Int64
	produced := make(chan struct{})
	running.Go(func() {
		defer close(produced)
		for n := 0; ctx.Err() == nil && (last.Load() == 0 || acked.Load() < last.Load()); {
			if err := send(ctx, numbered(n, n+step)); err != nil {
				assert.False(t, client.idempotent, "the client gave up: %v", err)
				t.Log("sending again:", err)
				continue
			}
			n += step
			acked.Store(int64(n))
			c.await("the consumers keep up", func() bool {
				mu.Lock()
				defer mu.Unlock()
				return ctx.Err() != nil || n-len(consumed) < 10*step || last.Load() != 0
			})
		}
	})

	var info stele.GroupInfo
	c.await("both members consume and an offset is stored", func() bool {
		info, _ = c.Node(0).DescribeGroup(c.ctx, group)
		return shares[0].Load() > 0 && shares[1].Load() > 0 && len(info.Members) == 1 && len(info.Partitions) > 0
	})
	victim := 0
	for _, m := range c.Node(0).Members() {
		for i := range c.Len() {
			if m.Node == info.Members[0].Node && m.Name == c.Node(i).Name() {
				victim = i
			}
		}
	}
	c.await("the coordinator leads a partition", func() bool {
		return c.Leader(topic, 0) == victim || c.Node(victim).TransferLeadership(c.ctx, stele.TopicPartition{Topic: topic}, c.Node(victim).Name()) == nil
	})
	c.Kill(victim)
	last.Store(acked.Load() + 3*step)
	<-produced
	survivor, want := (victim+1)%3, numbered(0, int(acked.Load()))
	require.GreaterOrEqual(t, acked.Load(), last.Load())

	c.await("all records are consumed and committed", func() bool {
		mu.Lock()
		n := len(consumed)
		mu.Unlock()
		info, err := c.Node(survivor).DescribeGroup(c.ctx, group)
		return n >= len(want) && err == nil && info.Lag == 0
	})
	stop()
	running.Wait()
	slices.Sort(want)
	require.Equal(t, want, slices.Sorted(maps.Keys(consumed)))

	var stored []string
	for _, r := range c.stored(survivor, topic) {
		stored = append(stored, string(r.Value))
	}
	slices.Sort(stored)
	if !client.idempotent {
		stored = slices.Compact(stored)
	}
	require.Equal(t, want, stored)
}
