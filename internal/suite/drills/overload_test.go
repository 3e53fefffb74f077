//go:build integration

package drills

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/simfs"
)

var overloadDrills = []drill{{
	code:   "overloaded",
	detail: "is overloaded",
	cause: func(t *testing.T) (*stele.Node, func()) {
		metrics := prometheus.NewRegistry()
		c := startSimulated(t, 1, func(cfg *stele.Config) { cfg.Metrics = metrics })
		node := c.Node(0)
		_, err := node.CreateTopic(t.Context(), "orders", stele.TopicConfig{})
		require.NoError(t, err)

		// With one record per batch and two batches per sync, at most ten calls a second succeed.
		producer, err := node.NewProducer(stele.ProducerConfig{MaxBatchBytes: 1024})
		require.NoError(t, err)
		c.Member(0).FS.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync && strings.Contains(op.Path, "/journal/") && !strings.Contains(op.Path, "table") {
				time.Sleep(200 * time.Millisecond)
			}
			return nil
		})

		var perSecond atomic.Int64
		perSecond.Store(30)
		var calls sync.WaitGroup
		t.Cleanup(func() {
			c.Member(0).FS.SetHook(nil)
			calls.Wait()
		})
		calls.Go(func() {
			for t.Context().Err() == nil {
				calls.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
					defer cancel()
					_, _ = producer.Produce(ctx, "orders", stele.Record{Value: make([]byte, 900)})
				})
				time.Sleep(time.Second / time.Duration(perSecond.Load()))
			}
		})
		return node, func() {
			require.Greater(t, shedCalls(t, metrics), 20*50.0, "20 calls a second are too many, for about a minute")
			perSecond.Store(2)
		}
	},
}}

func shedCalls(t *testing.T, metrics prometheus.Gatherer) float64 {
	families, err := metrics.Gather()
	require.NoError(t, err)
	for _, f := range families {
		if f.GetName() == "stele_writes_shed_total" {
			return f.Metric[0].GetCounter().GetValue()
		}
	}
	return 0
}
