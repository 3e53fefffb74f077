package copystate_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

func TestOnlyTheFirstOfferOfABatchAppendsIt(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.New(t, 1, 1)
		c.StartAll()
		node := c.Node(1)
		host := node.Topics.Internals()
		copystate.Serve(host)

		target, err := node.Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{})
		require.NoError(t, err)

		mark := copystate.Mark{Sequence: 1}
		stream := copystate.Stream{Source: ext.Partition{Incarnation: storage.Incarnation{1}}}
		span := copystate.Span{Stream: stream, First: mark, Last: mark}

		for _, first := range []bool{true, false} {
			encoded := rig.Encode(batch.Info{Incarnation: target.Incarnation}, time.Now(), rig.Record("a"))
			last, appended, err := copystate.Offer(t.Context(), host, ext.Partition{Incarnation: target.Incarnation}, span, encoded)
			require.NoError(t, err)
			require.Equal(t, mark, last)
			require.Equal(t, first, appended)
		}
		require.Equal(t, []string{"a"}, node.Dump("orders", 0))
	})
}
