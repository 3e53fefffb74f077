package topic_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// Every call rejects an invalid name as invalid.
func TestNamesThatNoTopicHas(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 1, 1)
		n := c.Node(1)
		p := rig.NewProducer(t, n, topic.ProducerConfig{})
		for _, name := range []string{"", ".", "..", "a b", "a/b", "é", strings.Repeat("x", 180)} {
			var want, got *metastore.InvalidError
			_, err := n.Topics.CreateTopic(t.Context(), name, metastore.TopicConfig{})
			require.ErrorAs(t, err, &want)
			for what, f := range map[string]func() error{
				"produce": func() error { _, err := p.Produce(t.Context(), name, rig.Record("x")); return err },
				"delete":  func() error { return n.Topics.DeleteTopic(t.Context(), name) },
				"describe": func() error {
					_, err := n.Topics.DescribeTopic(t.Context(), name)
					return err
				},
				"read": func() error {
					_, err := n.Topics.NewReader(t.Context(), rig.At(name, 0), topic.FromStart())
					return err
				},
			} {
				err := f()
				require.ErrorAs(t, err, &got, "%s %q", what, name)
				require.Equal(t, want, got)
				require.NotErrorIs(t, err, metastore.ErrTopicNotFound)
				require.ErrorIs(t, err, raftlog.ErrRefused)
				rig.OneOutcome(t, err)
			}
		}
		// Names are case-sensitive, but two that differ only in case cannot coexist.
		c.Create("orders", 1)
		_, err := p.Produce(t.Context(), "Orders", rig.Record("x"))
		require.ErrorIs(t, err, metastore.ErrTopicNotFound)
		_, err = n.Topics.CreateTopic(t.Context(), "Orders", metastore.TopicConfig{})
		require.ErrorIs(t, err, metastore.ErrTopicExists)
	})
}
