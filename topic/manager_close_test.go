package topic_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// calls returns every client call of a node's manager.
func calls(n *rig.Node, p *topic.Producer, r *topic.Reader) map[string]func(context.Context) error {
	return map[string]func(context.Context) error{
		"produce":    func(ctx context.Context) error { _, err := p.Produce(ctx, "orders", rig.Record("x")); return err },
		"produce to": func(ctx context.Context) error { _, err := p.ProduceTo(ctx, "orders", 0, rig.Record("x")); return err },
		"produce async": func(ctx context.Context) error {
			done := make(chan error, 1)
			p.ProduceAsync(ctx, "orders", rig.Record("x"), func(_ topic.Position, err error) { done <- err })
			return <-done
		},
		"flush": func(ctx context.Context) error { return p.Flush(ctx) },
		"fetch": func(ctx context.Context) error { _, err := r.Fetch(ctx, 1); return err },
		"records": func(ctx context.Context) (err error) {
			for _, err = range r.Records(ctx) {
				return err
			}
			return nil
		},
		"open": func(ctx context.Context) error {
			_, err := n.Topics.NewReader(ctx, rig.At("orders", 0), topic.FromStart())
			return err
		},
		"create": func(ctx context.Context) error {
			_, err := n.Topics.CreateTopic(ctx, "more", metastore.TopicConfig{})
			return err
		},
		"delete":   func(ctx context.Context) error { return n.Topics.DeleteTopic(ctx, "orders") },
		"describe": func(ctx context.Context) error { _, err := n.Topics.DescribeTopic(ctx, "orders"); return err },
		"list":     func(ctx context.Context) error { _, err := n.Topics.ListTopics(ctx); return err },
	}
}

// startCalls makes a topic with one record, and a producer and reader of it.
func startCalls(t *testing.T) (*rig.Cluster, *rig.Node, map[string]func(context.Context) error) {
	c := rig.Start(t, 3, 1)
	c.Create("orders", 1)
	n := c.Node(2)
	p := rig.NewProducer(t, n, topic.ProducerConfig{})
	_, err := p.Produce(t.Context(), "orders", rig.Record("first"))
	require.NoError(t, err)
	r, err := n.Topics.NewReader(t.Context(), rig.At("orders", 0), topic.FromStart())
	require.NoError(t, err)
	t.Cleanup(r.Close)
	return c, n, calls(n, p, r)
}

func TestAContextThatHasEndedDoesNothing(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, n, calls := startCalls(t)
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		late, cancel := context.WithDeadline(t.Context(), time.Now().Add(-time.Second))
		defer cancel()
		for name, call := range calls {
			for _, ctx := range []context.Context{ended, late} {
				begun := time.Now()
				err := call(ctx)
				require.ErrorIs(t, err, ctx.Err(), name)
				require.ErrorIs(t, err, raftlog.ErrRetry, name)
				rig.OneOutcome(t, err)
				require.Zero(t, time.Since(begun), name)
			}
		}
		rig.Pass(10 * time.Second)
		all, err := n.Topics.ListTopics(t.Context())
		require.NoError(t, err)
		require.Len(t, all, 1)
		require.Equal(t, metastore.TopicActive, all[0].State)
		require.Equal(t, []string{"first"}, c.Node(1).Dump("orders", 0))
	})
}

func TestCallsOfWhatIsClosedSaySo(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		_, n, calls := startCalls(t)
		require.NoError(t, n.Topics.Close())
		calls["new producer"] = func(context.Context) error { _, err := n.Topics.NewProducer(topic.ProducerConfig{}); return err }
		for name, call := range calls {
			err := call(t.Context())
			require.ErrorIs(t, err, topic.ErrClosed, name)
			require.ErrorIs(t, err, raftlog.ErrClosed, name)
			require.NotErrorIs(t, err, context.Canceled, name) // the caller's context has not ended
			require.ErrorIs(t, err, raftlog.ErrRetry, name)
			rig.OneOutcome(t, err)
		}
	})
}

// Closing the manager ends every blocked call, with an outcome that reflects whether it was
// sent.
//
// Property: P9
func TestCallsThatWaitEndWithTheManager(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, n, calls := startCalls(t)
		require.NoError(t, calls["fetch"](t.Context()))
		c.Isolate(n.ID, true)
		rig.Pass(5 * time.Second)
		delete(calls, "records") // a reader is for one goroutine
		delete(calls, "describe")
		delete(calls, "flush") // nothing is pending by then
		delete(calls, "open")  // it can succeed from the local replica
		errs := map[string]chan error{}
		for name, call := range calls {
			ended := make(chan error, 1)
			go func() { ended <- call(t.Context()) }()
			errs[name] = ended
		}
		rig.Pass(time.Second)
		require.NoError(t, n.Topics.Close())
		for name, err := range errs {
			err := <-err
			require.ErrorIs(t, err, topic.ErrClosed, name)
			require.ErrorIs(t, err, raftlog.ErrClosed, name)
			require.NotErrorIs(t, err, context.Canceled, name)
			rig.OneOutcome(t, err)
		}
	})
}
