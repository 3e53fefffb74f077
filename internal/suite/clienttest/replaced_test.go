//go:build integration

package clienttest

import (
	"context"
	"iter"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/state"
	"github.com/stelelog/stele/topic/topictest"
)

// firstError runs a sequence until it fails.
func firstError[T any](seq iter.Seq2[T, error]) error {
	for _, err := range seq {
		if err != nil {
			return err
		}
	}
	return nil
}

// startWaiting starts each kind of call that waits without a limit, and returns where their errors arrive.
func startWaiting(ctx context.Context, n *stele.Node) map[string]chan error {
	must(n.CreateTopic(ctx, "orders", stele.TopicConfig{}))
	must(n.CreateQueue(ctx, "orders", "mail", stele.QueueConfig{}))
	queue := must(n.OpenQueue(ctx, "orders", "mail"))
	consumer := must(n.NewConsumer(ctx, stele.ConsumerConfig{Group: "billing", Topics: []string{"orders"}}))
	reader := must(n.NewReader(ctx, stele.TopicPartition{Topic: "orders"}, stele.FromEnd()))
	scanner := must(n.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"orders"}}))
	store := must(kv.Open(ctx, n, "config", kv.Config{}))
	revision := must(store.Put(ctx, "limit", nil))
	leases := must(lease.Open(ctx, n, "jobs", lease.Config{}))
	machine := must(state.Open(ctx, n, "text", new(text), state.Config{}))

	results := map[string]chan error{}
	for name, call := range map[string]func() error{
		"queue": func() error { return queue.Run(ctx, func(context.Context, stele.QueueMessage) error { return nil }) },
		"consumer": func() error {
			return consumer.Run(ctx, func(context.Context, stele.ConsumerRecord) error { return nil })
		},
		"reader":       func() error { return errOf(reader.Fetch(ctx, 1)) },
		"topic reader": func() error { return firstError(scanner.Records(ctx)) },
		"watch":        func() error { return firstError(store.Watch(ctx, "l", revision)) },
		"follow":       func() error { return firstError(store.Follow(ctx, "")) },
		"lease watch":  func() error { return firstError(leases.Watch(ctx, "billing")) },
		"lease": func() error {
			return leases.Run(ctx, "billing", lease.Options{}, func(ctx context.Context, _ lease.Token) error {
				<-ctx.Done()
				return ctx.Err()
			})
		},
		"state machine": func() error {
			<-machine.Done()
			return machine.Err()
		},
	} {
		result := make(chan error, 1)
		results[name] = result
		go func() { result <- call() }()
	}
	return results
}

func TestAllWorkOfAClientEndsWhenItsClusterIsReplaced(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, c *topictest.Cluster) {
		n := c.Connect()
		results := startWaiting(ctx, n)
		time.Sleep(5 * time.Second)

		for i := range 3 {
			c.Wipe(i)
		}
		c.Restart(1) // a node that waits for its peers is no cluster yet
		time.Sleep(2 * time.Minute)
		require.Equal(t, stele.NoLeader, n.Readiness().Code)
		for name, result := range results {
			require.Empty(t, result, "%s has ended on silence", name)
		}

		c.Restart(0)
		c.Restart(2)
		c.WaitReady()
		time.Sleep(time.Minute)
		for name, result := range results {
			if assert.NotEmpty(t, result, "%s still waits", name) {
				assert.ErrorAs(t, <-result, new(*stele.ClusterReplacedError), name)
			}
		}
		require.Equal(t, stele.Failed, n.Readiness().Code)
		require.ErrorIs(t, n.WaitReady(ctx), stele.ErrRefused)
		require.ErrorAs(t, errOf(n.ListTopics(ctx)), new(*stele.ClusterReplacedError))
		require.Empty(t, must(c.Connect().ListTopics(ctx)))
	})
}

// A site runs single-node clusters and clients over TLS, in virtual time.
type site struct {
	t     *testing.T
	net   pipenet.Network
	issue func(name string) *stele.TLS
}

func (s *site) open(cluster, name, addr string, disk *simfs.FS) *stele.Node {
	n := must(stele.Open(s.t.Context(), stele.Config{
		Cluster:        cluster,
		Name:           name,
		InitialMembers: []stele.Peer{{Name: name, Addr: addr}},
		Listener:       s.net.Listen(addr),
		Dialer:         s.net.Dial,
		TLS:            s.issue(name),
		Dir:            "data",
		FS:             disk,
		JournalBytes:   1 << 20,
		DiskReserve:    -1,
	}))
	s.t.Cleanup(n.Abort)
	require.NoError(s.t, n.WaitReady(s.t.Context()))
	return n
}

func TestOnlyASuccessorEndsAClient(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		s := &site{t: t, issue: newAuthority()}
		disk := simfs.New(1)
		own := s.open("shop", "a", "first:1", disk)
		n := must(stele.Connect(t.Context(), stele.ClientConfig{
			Cluster: "shop",
			Addrs:   []string{"first:1", "second:1"},
			Dialer:  s.net.Dial,
			TLS:     s.issue("client"),
		}))
		defer n.Abort()

		clone := s.open("shop", "a", "second:1", simfs.New(2))
		for range 4 {
			time.Sleep(15 * time.Second)
			require.NoError(t, own.Close(t.Context()))
			time.Sleep(12 * time.Second)
			own = s.open("shop", "a", "first:1", disk)
			require.NoError(t, n.WaitReady(t.Context()), "its own cluster restarts beside a clone")
		}

		clone.Abort()
		own.Abort()
		unrelated := s.open("bank", "a", "first:1", simfs.New(3))
		time.Sleep(time.Minute)
		require.Equal(t, stele.NoLeader, n.Readiness().Code, "a cluster with another name is no successor")

		unrelated.Abort()
		s.open("shop", "renamed", "first:1", simfs.New(4))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var replaced *stele.ClusterReplacedError
		require.ErrorAs(t, n.WaitReady(ctx), &replaced)
		require.Equal(t, []string{"first:1"}, replaced.Addrs)
	})
}
