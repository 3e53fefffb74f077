//go:build integration

package drills

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/simfs"
)

var overloadDrills = []drill{{
	code:   "overloaded",
	detail: "is overloaded",
	cause: func(t *testing.T) (*stele.Node, func()) {
		c := startSimulated(t, 1, nil)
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
		return node, func() { perSecond.Store(2) }
	},
}}
