package queue_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
)

func TestTheStoreOfPostponedTasksLetsAClusterShrink(t *testing.T) {
	for name, founders := range map[string]int{"by SetReplicas": 3, "with a topic that grew with the cluster": 1} {
		t.Run(name, func(t *testing.T) {
			feature.Run(t, founders, func(c *feature.Fixture) {
				f := newFixture(c.TB, c.Node(0), stele.TopicConfig{Retention: sizeLimit}, stele.QueueConfig{DeleteFinished: true})
				require.NoError(f, f.node.DeleteTopic(f.ctx, "dead"))
				for c.Len() < 3 {
					c.Add()
				}
				f.produce(0, numbered(0, 1)...)
				f.postpone(1, 65*time.Second)
				f.awaitStart(1)
				if founders == 3 {
					f.ok(f.node.SetReplicas(f.ctx, "tasks", 2))
				}
				leaving, err := f.node.Decommission(f.ctx, c.Node(2).Status().Name, stele.DecommissionOptions{Force: true})
				require.NoError(f, err)
				require.NoError(f, leaving.Wait(f.ctx))
				require.Equal(f, map[int]int{2: 1}, f.finish(1))
			})
		})
	}
}
