//go:build integration

package drills

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/testkit/feature"
)

var verificationDrills = []drill{{
	code:       "verification_overdue",
	subject:    stele.ProblemSubject{Node: "node-0"},
	detail:     "partition 0 of t is written faster",
	longer:     5 * time.Minute,
	restarting: outgrowVerification,
}}

// outgrowVerification writes a log faster than its node verifies it.
func outgrowVerification(t *testing.T) (func() *stele.Node, func()) {
	const rate = 64 << 10
	c := startSimulated(t, 1, func(cfg *stele.Config) {
		cfg.VerifyInterval = time.Minute
		cfg.VerifyBytesPerSecond = rate
	})

	record := stele.Record{Value: incompressible(rate * 5 / 4)}
	f := feature.On(t, c.Node(0))
	f.Create("t", stele.TopicConfig{})
	for range 400 {
		f.Write("t", 0, record)
	}

	ctx, stop := context.WithCancel(t.Context())
	var writing sync.WaitGroup
	t.Cleanup(writing.Wait)
	t.Cleanup(stop)
	write := func(node *stele.Node) {
		p, err := node.NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		writing.Go(func() {
			for err == nil && clock.Sleep(ctx, time.Second, nil) == nil {
				_, err = p.Produce(ctx, "t", record) // it fails once the node is closed
			}
		})
	}
	write(c.Node(0))

	return func() *stele.Node { return c.Node(0) }, func() {
		c.Close(0)
		c.StartWith(0, func(cfg *stele.Config) { cfg.VerifyBytesPerSecond = 2 * rate })
		c.WaitReady()
		write(c.Node(0))

		// Any restart ends the problem for a while.
		c.Sleep(7 * time.Minute)
		all, err := c.Node(0).Problems(t.Context())
		require.NoError(t, err)
		require.Empty(t, all)
	}
}
