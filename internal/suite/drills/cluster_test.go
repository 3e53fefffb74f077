package drills

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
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
