//go:build integration

package scalebench

import (
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/invariant"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// wakeups returns how often raft's event loops and the rest of Stele have waited for a channel, such as a timer's.
// It counts only while the block profile is on.
func wakeups(t *testing.T) (raft, rest int64) {
	records := make([]runtime.BlockProfileRecord, 1<<13)
	n, complete := runtime.BlockProfile(records)
	require.True(t, complete)

	for _, r := range records[:n] {
		frames := runtime.CallersFrames(r.Stack())
		wait, _ := frames.Next()
		caller, _ := frames.Next()

		switch name, own := strings.CutPrefix(caller.Function, "github.com/stelelog/stele"); {
		case !own, strings.HasPrefix(name, "/transport."): // dependencies, and the simulated network
		case strings.HasPrefix(wait.Function, "sync."): // waits for a lock depend on the scheduler
		case strings.HasPrefix(name, "/raftlog.(*loop)."):
			raft += r.Count
		default:
			rest += r.Count
		}
	}
	return raft, rest
}

// runIdle calls f with a cluster that has a topic "t" and has come to rest.
func runIdle(t *testing.T, nodes int, f func(c *testcluster.Cluster)) {
	testcluster.Run(t, testcluster.Options{Nodes: nodes}, func(c *testcluster.Cluster) {
		for i := range nodes {
			cfg := c.Config(i)
			cfg.JournalBytes = 4 << 20
			require.NoError(c.T, c.OpenContext(invariant.With(c.T.Context(), new(invariant.Watch)), i, cfg))
		}

		c.WaitReady()
		c.MustCreate(0, "t", 1)
		c.Sleep(21 * time.Second)
		f(c)
	})
}

// The budgets are per node, and about a tenth above what is measured. With three nodes, the syncs
// of a minute vary from 58 to 71. The other wakeups have less room, so that one more loop that
// wakes every second fails the test.
func TestCostOfAnIdleMinute(t *testing.T) {
	longtest.SkipSlow(t)
	runtime.SetBlockProfileRate(1)
	defer runtime.SetBlockProfileRate(0)

	for _, budget := range []struct{ nodes, syncs, bytes, raft, rest int64 }{
		{1, 30, 70 << 10, 185, 780},
		{3, 78, 166 << 10, 3750, 780},
	} {
		runIdle(t, int(budget.nodes), func(c *testcluster.Cluster) {
			var syncs, bytes, raft, rest []int64
			for range 3 {
				before := c.Member(0).FS.Counts("/")
				raftBefore, restBefore := wakeups(c.T)
				c.Sleep(time.Minute)

				after := c.Member(0).FS.Counts("/")
				raftAfter, restAfter := wakeups(c.T)
				syncs = append(syncs, after.Syncs-before.Syncs)
				bytes = append(bytes, after.BytesWritten-before.BytesWritten)
				raft = append(raft, (raftAfter-raftBefore)/budget.nodes)
				rest = append(rest, (restAfter-restBefore)/budget.nodes)
			}

			// The cheapest minute leaves out occasional work.
			c.T.Logf("one node of %d: %d syncs, %d bytes, %d wakeups of raft and %d others", budget.nodes, syncs, bytes, raft, rest)
			require.LessOrEqual(c.T, slices.Min(syncs), budget.syncs)
			require.LessOrEqual(c.T, slices.Min(bytes), budget.bytes)
			require.LessOrEqual(c.T, slices.Min(raft), budget.raft)
			require.LessOrEqual(c.T, slices.Min(rest), budget.rest)
		})
	}
}

func TestAnIdleNodeSeesAStalledWriteInTime(t *testing.T) {
	runIdle(t, 1, func(c *testcluster.Cluster) {
		blocked := make(chan struct{}, 1)
		healed := make(chan struct{})
		defer close(healed)
		defer c.Member(0).FS.SetHook(nil)
		c.Member(0).FS.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync && strings.Contains(op.Path, "/journal/") {
				blocked <- struct{}{}
				<-healed
			}
			return nil
		})

		<-blocked
		c.Sleep(2 * time.Second)
		require.NotZero(c.T, c.Node(0).Status().Disk.Stalled)
	})
}

func TestAnIdleNodeAdmitsAnother(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 1}, func(c *testcluster.Cluster) {
		c.StartAll()
		c.Sleep(5 * time.Minute)
		c.Start(c.Add())
		c.WaitReady()

		for range 50 {
			c.Sleep(100 * time.Millisecond)
			require.Less(c.T, c.Node(1).Status().Metadata.SinceLeader, 15, "heartbeats have their usual rate")
		}
		_, err := c.Node(1).CreateTopic(c.T.Context(), "t", stele.TopicConfig{Replicas: 2})
		require.NoError(c.T, err)
	})
}
