//go:build integration

package clustertest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

func TestAuditReachesTheNewestSegments(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		d := &repairCluster{Cluster: rig.New(t, 3, 1)}
		d.Segment = 4 << 10
		d.Config = func(cfg *topic.Config) { cfg.VerifyInterval, cfg.VerifyBytesPerSecond = time.Minute, 1<<30 }
		d.StartAll()
		var err error
		d.top, err = d.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{})
		require.NoError(t, err)
		p := rig.NewProducer(t, d.Node(1), topic.ProducerConfig{})
		for range 4110 {
			_, err := p.Produce(t.Context(), "orders", topic.Record{Value: make([]byte, 2100)})
			require.NoError(t, err)
		}
		rig.Pass(time.Second)
		d.forge(1, 4105, 4)
		rig.Pass(130 * time.Second)
		require.True(t, d.equal())
	})
}
