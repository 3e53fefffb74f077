//go:build integration && unix

package drills

import (
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// BenchmarkReporting runs the survey that each of three idle members makes every 30 s. Each has a replica of
// 2,000 topics. The result includes what the process does meanwhile anyway.
func BenchmarkReporting(b *testing.B) {
	const nodes, topics, interval = 3, 2000, 30 * time.Second
	ctx := b.Context()
	c := testcluster.New(testcluster.Options{Nodes: nodes})
	for i := range nodes {
		require.NoError(b, c.OpenContext(ctx, i, c.Config(i)))
		b.Cleanup(c.Node(i).Abort)
	}
	require.NoError(b, c.Node(0).WaitReady(ctx))
	producer, err := c.Node(0).NewProducer(stele.ProducerConfig{})
	require.NoError(b, err)
	var creating errgroup.Group
	creating.SetLimit(32)
	for i := range topics {
		creating.Go(func() error {
			name := fmt.Sprint("t", i)
			if _, err := c.Node(0).CreateTopic(ctx, name, stele.TopicConfig{Replicas: nodes}); err != nil {
				return err
			}
			return feature.ErrOf(producer.Produce(ctx, name, feature.Words("a")...))
		})
	}
	require.NoError(b, creating.Wait())
	require.Eventually(b, func() bool {
		all, err := c.Node(0).Problems(ctx)
		return err == nil && len(all) == 0
	}, time.Minute, 5*time.Second)
	before := cpuTime(b)
	for b.Loop() {
		for i := range nodes {
			all, err := c.Node(i).Problems(ctx)
			require.NoError(b, err)
			require.Empty(b, all)
		}
	}
	percent := 100 * (cpuTime(b) - before).Seconds() / float64(b.N*nodes) / interval.Seconds()
	b.ReportMetric(percent, "%core/node")
	require.Less(b, percent, 1.0)
}

func cpuTime(b *testing.B) time.Duration {
	var u syscall.Rusage
	require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
