package topic_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

func TestAuditReachesTheNewestSegments(t *testing.T) {
	longtest.Skip(t)
	synctest.Test(t, func(t *testing.T) {
		d := &repairCluster{cluster: newCluster(t, 3, 1)}
		d.segment = 4 << 10
		d.config = func(cfg *topic.Config) { cfg.VerifyInterval, cfg.VerifyBytesPerSecond = time.Minute, 1<<30 }
		d.startAll()
		var err error
		d.top, err = d.node(1).topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{})
		require.NoError(t, err)
		p := producer(t, d.node(1), topic.ProducerConfig{})
		for range 4110 {
			_, err := p.Produce(t.Context(), "orders", topic.Record{Value: make([]byte, 2100)})
			require.NoError(t, err)
		}
		pass(time.Second)
		d.forge(1, 4105, 4)
		pass(130 * time.Second)
		require.True(t, d.equal())
	})
}

func TestMetadataDigestsAreNotKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 1)
		c.segment = 4 << 10
		c.startAll()
		for i := range 30 {
			c.create(fmt.Sprintf("%0100d", i), 1)
		}
		pass(70 * time.Second)
		segments, err := c.node(1).meta.Group().Log().Segments()
		require.NoError(t, err)
		require.Greater(t, len(segments), 1)
		require.Positive(t, c.node(1).topics.Stats().Verified)
		require.Zero(t, c.node(1).topics.MetadataDigests())
	})
}
