//go:build integration

package inspect

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/storage"
)

// The log holds letters that were redriven out of turn, and a redrive that a discard has overtaken.
func TestLogWithRedrives(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 1}, func(c *testcluster.Cluster) {
		c.StartAll()
		c.Sleep(10 * time.Second) // for the cluster version
		f := feature.On(c.T, c.Node(0))
		f.Create("t", stele.TopicConfig{})
		f.Create("dead", stele.TopicConfig{})
		f.Write("t", 0, feature.Words("a b c")...)
		q, err := f.Current().CreateQueue(f.Ctx, "t", "q", stele.QueueConfig{DeadLetter: "dead"})
		require.NoError(f, err)
		jobs, err := q.Receive(f.Ctx, 3)
		require.NoError(f, err)
		require.NoError(f, q.Reject(f.Ctx, jobs...))
		f.Until("the letters arrive", func() bool { return len(f.Read("dead")) == 3 })
		f.OK(q.RedriveLetter(f.Ctx, 2))
		f.OK(q.RedriveIf(f.Ctx, func(stele.QueueDeadLetter) bool { return q.DiscardLetter(f.Ctx, 1) == nil }))
		require.Equal(f, "a b c c a", f.RawText("t"))
		c.Close(0)

		off, err := storage.ReadOffline(c.Member(0).FS, testcluster.Dir)
		require.NoError(f, err)
		for _, r := range off.Replicas {
			f.OK(inspectGroup(off, r))
		}
	})
}
