//go:build integration

package drills

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/archive"
)

var clusterDrills = []drill{
	{code: "node_down", subject: stele.ProblemSubject{Node: "node-2"}, cause: kill(2)},
	{code: "partitions_under_replicated", subject: stele.ProblemSubject{Topic: "t"}, cause: kill(2)},
	{code: "no_ready_node", cause: kill(1, 2)},
	{code: "node_not_ready", subject: stele.ProblemSubject{Node: "node-0"}, cause: kill(1, 2)},
	{code: "partitions_offline", subject: stele.ProblemSubject{Topic: "t"}, cause: kill(1, 2)},
	{code: "node_degraded", subject: stele.ProblemSubject{Node: "node-1"}, cause: func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 3)
		f.FillDisk(1)
		return f.Node(0), func() { f.FreeDisk(1) }
	}},
	{code: "archive_behind", cause: func(t *testing.T) (*stele.Node, func()) {
		f, store := feature.Start(t, 1), new(bucket.Memory)
		f.Create("t", stele.TopicConfig{})
		store.SetFault(bucket.Down)
		a, err := archive.Start(f.Ctx, f.Node(0), store, archive.Config{})
		require.NoError(t, err)
		t.Cleanup(a.Close)
		return f.Node(0), func() { store.SetFault(nil) }
	}},
}

// kill crashes some of three nodes, which have a topic "t".
func kill(nodes ...int) func(*testing.T) (*stele.Node, func()) {
	return func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 3)
		f.Create("t", stele.TopicConfig{})
		f.Until("every replica has responded", func() bool {
			all, err := f.Node(0).Problems(f.Ctx)
			return err == nil && len(all) == 0
		})
		for _, i := range nodes {
			f.Kill(i)
		}
		return f.Node(0), func() {
			for _, i := range nodes {
				f.Restart(i)
			}
		}
	}
}

func TestAReplacedDiskGetsNoAdviceToRemoveTheNewNode(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := startSimulated(t, 3, func(*stele.Config) {})
		node, old := c.Node(0), c.Node(2).Status().Node
		_, err := node.EnsureTopic(t.Context(), "t", stele.TopicConfig{Partitions: 4})
		require.NoError(t, err)
		c.Kill(2)
		c.Wipe(2)
		c.Start(2)
		advised := false
		ended := func() bool {
			plan, err := node.PlanDecommission(t.Context(), "node-2", stele.DecommissionOptions{})
			if err != nil || plan.Node == old {
				return false
			}
			require.Contains(t, []stele.NodeID{0, plan.Node}, c.Node(2).Status().Node, "the name means the new node")
			all, err := node.Problems(t.Context())
			require.NoError(t, err)
			for _, p := range all {
				require.NotContains(t, p.Advice, "stele decommission", "%+v", p)
				advised = advised || p.Code == "node_down"
			}
			return len(all) == 0
		}
		virtual.Until(5*time.Minute, 250*time.Millisecond, ended)
		require.True(t, ended())
		require.True(t, advised)
	})
}
