package topic_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

func TestErrorsSayWhatTheyAreAbout(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 4)
		n := c.Node(1)
		p := rig.NewProducer(t, n, topic.ProducerConfig{})
		at3 := rig.At("orders", 3)
		r, err := n.Topics.NewReader(t.Context(), at3, topic.FromEnd())
		require.NoError(t, err)
		defer r.Close()
		require.Equal(t, "orders/3", fmt.Sprint(r))
		short := func() context.Context {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			t.Cleanup(cancel)
			return ctx
		}
		_, err = r.Fetch(short(), 1)
		require.EqualError(t, err, "topic: read orders/3 from offset 0 on: context deadline exceeded")
		for _, err = range r.Records(short()) {
			rig.SaysWhere(t, err, "orders/3", "deadline exceeded")
		}
		_, err = p.ProduceTo(t.Context(), "orders", 3, rig.Record("small"), topic.Record{Value: make([]byte, topic.MaxRecordSize+1)})
		rig.SaysWhere(t, err, "orders/3", "record 1 of the call")
		_, err = p.Produce(t.Context(), "orders", topic.Record{Value: make([]byte, topic.MaxRecordSize+1)})
		rig.SaysWhere(t, err, "orders", "record 0 of the call")
		_, err = n.Topics.NewReader(t.Context(), at3, topic.FromOffset(9))
		rig.SaysWhere(t, err, "orders/3", "offset 9", "[0, 0)")

		others := c.Running()[1:]
		for _, n := range others {
			c.Isolate(n.ID, true)
		}
		rig.Pass(5 * time.Second)
		for name, f := range map[string]func(context.Context) error{
			"open a reader of orders/3": func(ctx context.Context) error {
				_, err := n.Topics.NewReader(ctx, at3, topic.FromEnd())
				return err
			},
			`delete "orders"`: func(ctx context.Context) error { return n.Topics.DeleteTopic(ctx, "orders") },
			`create "more"`: func(ctx context.Context) error {
				_, err := n.Topics.CreateTopic(ctx, "more", metastore.TopicConfig{})
				return err
			},
			"list topics":     func(ctx context.Context) error { _, err := n.Topics.ListTopics(ctx); return err },
			`describe "none"`: func(ctx context.Context) error { _, err := n.Topics.DescribeTopic(ctx, "none"); return err },
			`produce to "none"`: func(ctx context.Context) error {
				_, err := p.Produce(ctx, "none", rig.Record("x"))
				return err
			},
			"records for orders/3": func(ctx context.Context) error {
				_, err := p.ProduceTo(ctx, "orders", 3, rig.Record("x"))
				return err
			},
		} {
			rig.SaysWhere(t, f(short()), name, "deadline exceeded")
		}
		_, err = n.Topics.ListTopics(t.Context())
		rig.SaysWhere(t, err, "list topics", "the metadata group has no leader")
		_, err = n.Topics.CreateTopic(t.Context(), "more", metastore.TopicConfig{})
		rig.SaysWhere(t, err, `create "more"`, "the metadata group has no leader")
		_, err = p.ProduceTo(t.Context(), "orders", 3, rig.Record("x"))
		rig.SaysWhere(t, err, "orders/3", "identity", "the metadata group has no leader")
		require.ErrorIs(t, err, metastore.ErrUnavailable)
		for _, n := range others {
			c.Isolate(n.ID, false)
		}
		require.NoError(t, n.Topics.DeleteTopic(t.Context(), "orders"))
		_, err = r.Fetch(t.Context(), 1)
		rig.SaysWhere(t, err, "orders/3", "deleted")
	})
}

// A missing leader is reported by partition name, not by group ID.
func TestNoLeaderErrorNamesThePartition(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.New(t, 3, 1)
		c.Config = func(cfg *topic.Config) { cfg.CallTimeout = time.Second }
		c.StartAll()
		c.Create("orders", 1)
		lead := c.Leader("orders", 0)
		n := c.Running()[int(lead.ID)%3]
		p := rig.NewProducer(t, n, topic.ProducerConfig{})
		_, err := p.Produce(t.Context(), "orders", rig.Record("first"))
		require.NoError(t, err)
		for _, other := range c.Running() {
			if other != n {
				c.Crash(other.ID, simfs.Strict)
			}
		}
		rig.Pass(5 * time.Second)
		_, err = p.Produce(t.Context(), "orders", rig.Record("second"))
		require.EqualError(t, err, "topic: no leader of orders/0 accepted the records: no leader is known")
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		_, err = p.Produce(ctx, "orders", rig.Record("third"))
		rig.SaysWhere(t, err, "orders/0", "deadline exceeded", "no leader is known")
	})
}
