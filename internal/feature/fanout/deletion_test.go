package fanout_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/topictest"
)

// The backlog of a deleted parent is counted once, whether or not its server is running.
func TestDeletedBacklogIsCounted(t *testing.T) {
	for name, before := range map[string]func(*fixture, *topictest.Cluster){
		"while the server runs": func(*fixture, *topictest.Cluster) {},
		"just after a restart": func(f *fixture, c *topictest.Cluster) {
			c.Stop(0)
			c.Restart(0)
			c.WaitReady()
			f.node = c.Node(0)
		},
		"after a grace period": func(f *fixture, _ *topictest.Cluster) {
			require.NoError(f, f.node.DeleteTopic(f.ctx, "parent", stele.WithGrace(time.Hour)))
			time.Sleep(time.Second)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, stele.TopicConfig{}, func(f *fixture, c *topictest.Cluster) {
				f.attach("child", time.Hour)
				f.produce(0, "a", "b")
				before(f, c)
				require.NoError(f, f.node.DeleteTopic(f.ctx, "parent"))
				time.Sleep(5 * time.Second)
				require.Equal(f, 2, f.metric("lost_total"))
			})
		})
	}
}
