//go:build integration

package e2e

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
)

// The leader's metadata is corrupted to show a live topic as deleted, and a joining node requests
// a snapshot. The leader stops with a remedy instead of sending it, and the next leader sends a
// correct one. No records are deleted. The corrupt node cannot be reopened, and rejoins with an
// empty disk.
//
// Property: X5
func TestDamagedMetadataDoNotSpread(t *testing.T) {
	longtest.SkipSlow(t)
	s := newReclaimLog()
	var mu sync.Mutex
	failed := map[string]error{}
	config := func(cfg *stele.Config) {
		s.config(cfg)
		name := cfg.Name
		cfg.Events.NodeFailed = func(err error) {
			mu.Lock()
			defer mu.Unlock()
			failed[name] = err
		}
		cfg.NoRebalance = true
		cfg.MetadataCheckInterval = 24 * time.Hour // so that it is the asking
	}
	testcluster.Run(t, testcluster.Options{Seed: 145, Config: config}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		c.Eventually(func() bool { return version(c, 0) == metastore.NewestVersion }, "the version")
		made := created(c, "orders")
		l := c.NewLedger("orders")
		load := l.StartLoad(1, 2, 100*time.Millisecond)
		c.Sleep(10 * time.Second)
		load.Stop()
		const bad = 1
		c.Eventually(func() bool { return segments(t, c.Member(bad).FS, made.Incarnation) > 0 }, "written")
		before := segments(t, c.Member(bad).FS, made.Incarnation)
		c.Close(bad)
		c.Damaged(bad)
		markDeleted(t, c.Member(bad).FS, made.Incarnation, "orders")
		c.Start(bad)
		for range 20 {
			if c.MetadataLeader() == bad {
				break
			}
			_ = c.Node(0).TransferLeadership(t.Context(), stele.TopicPartition{}, c.Member(bad).Name)
			c.Sleep(2 * time.Second)
		}
		require.Equal(t, bad, c.MetadataLeader())
		require.True(t, c.Node(bad).Readiness().Ready(), "it does not know")

		joined := c.Add()
		c.Start(joined)
		c.Eventually(func() bool { return c.Node(bad).Readiness().Code == stele.Failed }, "it has stopped")
		require.ErrorIs(t, c.Node(bad).WaitReady(t.Context()), metastore.ErrStateDiverged)
		require.Contains(t, c.Node(bad).Readiness().Reason, "move this node's directory away")
		c.WaitReadyBut(bad)
		for _, i := range []int{0, 2, joined} {
			got, err := c.Node(i).DescribeTopic(t.Context(), "orders")
			require.NoError(t, err)
			require.Equal(t, made.Incarnation, got.Incarnation)
			require.Zero(t, s.reclaimed(c.Member(i).Name))
		}
		l.Verify(0)
		l.Verify(2)
		mu.Lock()
		require.ErrorIs(t, failed[c.Member(bad).Name], metastore.ErrStateDiverged)
		require.Len(t, failed, 1)
		mu.Unlock()
		require.Zero(t, s.reclaimed(c.Member(bad).Name))
		require.GreaterOrEqual(t, segments(t, c.Member(bad).FS, made.Incarnation), before, "its copy is there")

		c.Kill(bad)
		require.ErrorIs(t, c.Open(bad), metastore.ErrStateDiverged)
		require.GreaterOrEqual(t, segments(t, c.Member(bad).FS, made.Incarnation), before)
		c.Wipe(bad)
		c.Start(bad)
		c.Eventually(func() bool { return c.Node(bad).Readiness().Ready() }, "it is taken in")
		c.Eventually(func() bool { return len(nodeIDsOf(c, 0, bad)) == 1 }, "its old life is over")
		l.Verify(0)
		require.Positive(t, gathered(t, s.registry, "stele_metadata_checks_total"))
	})
}
