//go:build integration

package clienttest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/topictest"
)

// A fleet runs workers, each of which produces, consumes and works on a queue, and records
// what they have done.
type fleet struct {
	running sync.WaitGroup

	mu                      sync.Mutex
	acked, consumed, worked map[string]bool
}

func newFleet(ctx context.Context, n *stele.Node) *fleet {
	must(n.CreateTopic(ctx, "orders", stele.TopicConfig{Partitions: 6}))
	must(n.CreateQueue(ctx, "orders", "mail", stele.QueueConfig{Visibility: 5 * time.Second}))
	return &fleet{acked: map[string]bool{}, consumed: map[string]bool{}, worked: map[string]bool{}}
}

func (f *fleet) note(set map[string]bool, value []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	set[string(value)] = true
	return nil
}

func (f *fleet) count() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.acked)
}

// produce writes a record twice a second, until ctx ends or n is closed.
func (f *fleet) produce(ctx context.Context, n *stele.Node) {
	p := must(n.NewProducer(stele.ProducerConfig{}))
	f.running.Go(func() {
		for i := 0; ctx.Err() == nil && n.Readiness().Code != stele.Closed; i++ {
			if r := record(fmt.Sprint(n.Name(), ".", i)); errOf(p.Produce(ctx, "orders", r)) == nil {
				_ = f.note(f.acked, r.Value)
			}
			time.Sleep(500 * time.Millisecond)
		}
	})
}

// consume runs a consumer and a queue worker. Neither is restarted after an error.
func (f *fleet) consume(ctx context.Context, n *stele.Node) {
	f.running.Go(func() {
		if c, err := n.NewConsumer(ctx, stele.ConsumerConfig{Group: "billing", Topics: []string{"orders"}}); err == nil {
			_ = c.Run(ctx, func(_ context.Context, r stele.ConsumerRecord) error { return f.note(f.consumed, r.Value) })
		}
	})
	f.running.Go(func() {
		if q, err := n.OpenQueue(ctx, "orders", "mail"); err == nil {
			_ = q.Run(ctx, func(_ context.Context, m stele.QueueMessage) error { return f.note(f.worked, m.Value) })
		}
	})
}

// check waits until all that is acknowledged now has been handled, and requires the topic to
// hold it once.
func (f *fleet) check(ctx context.Context, t *testing.T, n *stele.Node) {
	t.Helper()
	f.mu.Lock()
	var acked []string
	for value := range f.acked {
		acked = append(acked, value)
	}
	f.mu.Unlock()
	eventually(ctx, t, "all is handled", func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		return !slices.ContainsFunc(acked, func(v string) bool { return !f.consumed[v] || !f.worked[v] })
	})
	stored := map[string]int{}
	for _, value := range readAll(ctx, t, n, "orders") {
		stored[value]++
		require.Equal(t, 1, stored[value], value)
	}
	for _, value := range acked {
		require.Contains(t, stored, value)
	}
}

// awaitMore waits until ten more records are acknowledged, and then checks.
func (f *fleet) awaitMore(ctx context.Context, t *testing.T, n *stele.Node) {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	want := f.count() + 10
	eventually(ctx, t, "more is acknowledged", func() bool { return f.count() >= want })
	f.check(ctx, t, n)
}

func TestManyClientsStartAndAreKilled(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, c *topictest.Cluster) {
		member, rng := c.Node(0), rand.New(rand.NewPCG(1, 2))
		f := newFleet(ctx, member)
		defer f.running.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		term := member.Status().Metadata.Term

		var clients []*stele.Node
		for range longtest.Pick(15, 50) {
			n := c.Connect()
			f.produce(ctx, n)
			f.consume(ctx, n)
			clients = append(clients, n)
		}
		require.Len(t, must(member.DescribeCluster(ctx)).Members, 3)
		for i := range 3 { // the steps of a rolling upgrade wait for no client
			eventually(ctx, t, "a member may stop", func() bool { return must(member.PlanStop(ctx, c.Node(i).Name())).Safe() })
		}
		eventually(ctx, t, "they are at work", func() bool { return f.count() >= len(clients) })
		for i, k := range rng.Perm(len(clients)) {
			time.Sleep(time.Duration(rng.IntN(60)) * time.Millisecond)
			if i%2 == 0 { // its machine vanishes
				c.CutClient(clients[k])
			}
			clients[k].Abort()
		}

		eventually(ctx, t, "their sessions and leases end", func() bool {
			return len(must(member.DescribeGroup(ctx, "billing")).Members) == 0 &&
				must(must(member.OpenQueue(ctx, "orders", "mail")).Status(ctx)).Leased == 0
		})
		for i := range 3 {
			eventually(ctx, t, "no member remembers a client", func() bool { return c.Node(i).Internals().Status().Local().Clients == 0 })
		}
		require.Equal(t, term, member.Status().Metadata.Term)
		require.Len(t, must(member.DescribeCluster(ctx)).Members, 3)
		last := c.Connect()
		f.consume(ctx, last)
		f.check(ctx, t, last)
	})
}

// The client knows one address. Each member dies in turn, so also the one that it follows,
// the metadata leader and its group's coordinator.
func TestClientOutlivesEveryMember(t *testing.T) {
	longtest.SkipSlow(t)
	simulate(t, func(ctx context.Context, t *testing.T, c *topictest.Cluster) {
		n := c.Connect(func(cfg *stele.ClientConfig) { cfg.Addrs = cfg.Addrs[:1] })
		f := newFleet(ctx, n)
		defer f.running.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		f.produce(ctx, n)
		f.consume(ctx, n)
		for i := range 3 {
			c.Kill(i)
			if i != 1 { // no connection is refused
				c.CutClient(n, i)
				c.Partition(i)
			}
			f.awaitMore(ctx, t, n)

			// It learns of a change without asking.
			name := fmt.Sprint("after-", i)
			eventually(ctx, t, "create a topic", func() bool {
				_, err := c.Node((i+1)%3).CreateTopic(ctx, name, stele.TopicConfig{Replicas: 1})
				return err == nil || errors.Is(err, stele.ErrTopicExists)
			})
			eventually(ctx, t, "the client sees it", func() bool {
				return slices.ContainsFunc(n.Topics(), func(t stele.Topic) bool { return t.Name == name })
			})
			c.Heal()
			c.Restart(i)
			require.NoError(t, c.Node(i).WaitInSync(ctx))
		}

		for i := range 3 {
			c.Kill(i)
		}
		eventually(ctx, t, "not ready", func() bool { return n.Readiness().Code == stele.NoLeader })
		require.Equal(t, stele.OutcomeRetry, stele.OutcomeOf(errOf(n.ListTopics(ctx))))
		for i := range 3 {
			c.Restart(i)
		}
		require.NoError(t, n.WaitReady(ctx))
		f.awaitMore(ctx, t, n)
	})
}

// The member that the client follows still answers, but is cut off from the others.
func TestClientLeavesAnIsolatedMember(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, c *topictest.Cluster) {
		n := c.Connect(func(cfg *stele.ClientConfig) { cfg.Addrs = cfg.Addrs[:1] })
		time.Sleep(3 * time.Second)
		c.Partition(0)
		eventually(ctx, t, "create a topic", func() bool {
			ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
			defer cancel()
			return errors.Is(errOf(c.Node(1).CreateTopic(ctx, "new", stele.TopicConfig{Replicas: 1})), stele.ErrTopicExists)
		})
		eventually(ctx, t, "the client sees it", func() bool { return len(n.Topics()) == 1 })
	})
}

func TestClientsConnectBesideAnIsolatedMember(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, c *topictest.Cluster) {
		c.Partition(0)
		time.Sleep(10 * time.Second)
		eventually(ctx, t, "create a topic", func() bool {
			ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
			defer cancel()
			return errors.Is(errOf(c.Node(1).CreateTopic(ctx, "new", stele.TopicConfig{Replicas: 1})), stele.ErrTopicExists)
		})
		time.Sleep(time.Second)
		for range 20 { // each starts at a random address
			require.Len(t, c.Connect().Topics(), 1)
		}
	})
}

func TestClientIsRelayed(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, c *topictest.Cluster) {
		n := c.Connect()
		must(n.CreateTopic(ctx, "single", stele.TopicConfig{Replicas: 1}))
		c.CutClient(n, c.Leader("single", 0))
		eventually(ctx, t, "a relay is found", func() bool { return n.Readiness().Ready() && n.Readiness().Reason != "" })
		require.Equal(t, produce(ctx, t, n, "single", 0, 5), readAll(ctx, t, n, "single"))
	})
}

// The only address that the client was given ceases to be a member's.
func TestClientFollowsADecommission(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, c *topictest.Cluster) {
		n := c.Connect(func(cfg *stele.ClientConfig) { cfg.Addrs = cfg.Addrs[:1] })
		must(n.CreateTopic(ctx, "orders", stele.TopicConfig{Partitions: 4, Replicas: 1}))
		want := produce(ctx, t, n, "orders", 0, 20)
		c.Add()
		d := must(c.Node(1).Decommission(ctx, c.Node(0).Name(), stele.DecommissionOptions{WhenPossible: true}))
		require.NoError(t, d.Wait(ctx))
		want = append(want, produce(ctx, t, n, "orders", 20, 40)...)
		require.ElementsMatch(t, want, readAll(ctx, t, n, "orders"))
		require.Len(t, n.Members(), 3)
	})
}

// A client freezes while it owns partitions and leases, has a transaction open, and has
// writes and reads in flight.
func TestFrozenClientHoldsNothing(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, c *topictest.Cluster) {
		frozen, other := c.Connect(), c.Connect()
		f := newFleet(ctx, other)
		defer f.running.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		for _, value := range produce(ctx, t, frozen, "orders", 0, 30) {
			f.acked[value] = true
		}
		consumer := must(frozen.NewConsumer(ctx, stele.ConsumerConfig{Group: "billing", Topics: []string{"orders"}}))
		must(consumer.Poll(ctx))
		must(must(frozen.OpenQueue(ctx, "orders", "mail")).Receive(ctx, 30))
		tx := must(frozen.NewTransactor(ctx, stele.TransactorConfig{Name: "ledger"})).Begin()
		require.NoError(t, tx.Produce(ctx, "orders", record("never")))
		reader := must(frozen.NewReader(ctx, stele.TopicPartition{Topic: "orders"}, stele.FromEnd()))
		f.running.Go(func() {
			for range reader.Records(ctx) {
			}
		})
		f.produce(ctx, frozen)
		time.Sleep(time.Millisecond)
		c.CutClient(frozen)

		f.produce(ctx, other)
		f.consume(ctx, other)
		f.awaitMore(ctx, t, other)
		next := must(other.NewTransactor(ctx, stele.TransactorConfig{Name: "ledger"})).Begin()
		require.NoError(t, errors.Join(next.Produce(ctx, "orders", record("instead")), next.Commit(ctx), next.Wait(ctx)))

		c.Heal()
		require.ErrorIs(t, tx.Commit(ctx), stele.ErrTransactorFenced)
		_ = consumer.Close(ctx) // or it would rejoin, and get partitions that nobody polls
		f.awaitMore(ctx, t, frozen)
		require.NotContains(t, readAll(ctx, t, other, "orders"), "never")
		c.CutClient(frozen)
		require.NoError(t, other.DeleteTopic(ctx, "orders"))
	})
}

func TestBackupAndRestoreFromClients(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, c *topictest.Cluster) {
		n := c.Connect()
		f := newFleet(ctx, n)
		defer f.running.Wait()
		want := produce(ctx, t, n, "orders", 0, 30)
		require.NoError(t, n.ResetGroup(ctx, "billing", "orders", stele.FromEnd()))
		var archive bytes.Buffer
		must(backup.Write(ctx, n, &archive, backup.Config{}))

		to := topictest.Start(t, 1).Connect()
		must(backup.Restore(ctx, to, backup.RestoreConfig{Replicas: 1}, &archive))
		require.ElementsMatch(t, want, readAll(ctx, t, to, "orders"))
		require.Zero(t, must(to.DescribeGroup(ctx, "billing")).Lag)
		require.EqualValues(t, 30, must(must(to.OpenQueue(ctx, "orders", "mail")).Status(ctx)).Depth)
	})
}
