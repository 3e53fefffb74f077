//go:build integration

package e2e

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

func fixedLeaders(cfg *stele.Config) { cfg.NoLeaderRebalance = true }

// leadAll makes member i the leader of the metadata and of firstOrders.
func leadAll(c *testcluster.Cluster, i int) {
	c.T.Helper()
	for _, of := range []stele.TopicPartition{{}, firstOrders} {
		c.Eventually(func() bool {
			return c.Node(i).TransferLeadership(c.T.Context(), of, c.Member(i).Name) == nil
		}, "leadership is transferred")
	}
}

// startAndExpectHalt starts member i and checks that it halts, reports that in
// every way, and refuses to start again.
func startAndExpectHalt(c *testcluster.Cluster, i int) (cause *stele.HistoryError) {
	t := c.T
	core, logs := observer.New(zap.ErrorLevel)
	registry := prometheus.NewRegistry()
	var event atomic.Pointer[error]
	c.StartWith(i, func(cfg *stele.Config) {
		cfg.Logger, cfg.Metrics = zap.New(core), registry
		cfg.Events.NodeFailed = func(err error) { event.Store(&err) }
	})
	c.Eventually(func() bool { return event.Load() != nil }, "the node halts")
	require.ErrorAs(t, *event.Load(), &cause)
	require.ErrorContains(t, cause, "start the node with an empty one")
	node := c.Node(i)
	require.Equal(t, stele.Failed, node.Readiness().Code)
	require.Contains(t, node.Readiness().Reason, cause.Error())
	require.ErrorIs(t, node.WaitReady(t.Context()), stele.ErrRefused)
	require.Equal(t, 1.0, gathered(t, registry, "stele_history_errors_total"))
	require.NotZero(t, logs.FilterField(zap.Error(cause)).Len())

	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	_, err := node.NewReader(ctx, firstOrders, stele.FromStart())
	require.ErrorAs(t, err, new(*stele.HistoryError), "a halted node serves nothing")

	c.PowerLoss(i)
	var again *stele.HistoryError
	err = c.Open(i)
	require.ErrorAs(t, err, &again)
	require.ErrorIs(t, err, stele.ErrRefused)
	require.Equal(t, cause, again)
	return cause
}

func TestRestoredSnapshotHaltsOnFirstContact(t *testing.T) {
	core, logs := observer.New(zap.ErrorLevel)
	testcluster.Run(t, testcluster.Options{Seed: 2, Config: fixedLeaders, Logger: zap.New(core)}, func(c *testcluster.Cluster) {
		const restored = 2
		t := c.T
		c.StartAll()
		mustCreate(c, 0, "orders", 1)
		leadAll(c, 0)
		want := produceLabeled(c, 0, "early", 20)
		snapshot := c.Member(restored).FS.Image(simfs.Strict)
		want = append(want, produceLabeled(c, 0, "late", 50)...)
		c.Sleep(time.Second)
		c.Kill(restored)
		c.Member(restored).FS = snapshot
		c.Recovered(restored)

		cause := startAndExpectHalt(c, restored)
		require.False(t, cause.Conflict)
		require.Equal(t, c.Node(0).Status().Node, cause.Peer)
		c.Eventually(func() bool { return logs.FilterMessageSnippet("a follower halted").Len() == 1 }, "the leader logs it")
		require.Equal(t, want, c.ReadAll(t.Context(), 1, firstOrders))
	})
}

// Two nodes with old directories form a majority that cannot know what it
// lacks. The intact node must notice when it returns, and keep its copy.
func TestConflictingHistoriesHaltAndKeepBothCopies(t *testing.T) {
	const intact, lagging, restored = 0, 1, 2
	for name, tc := range map[string]struct {
		leader  int // if it is the lagging node, both histories go on to elect a leader
		records int // in the second history; the first has 100
	}{
		"later term, shorter": {intact, 20},
		"later term, longer":  {intact, 200},
		"same term, shorter":  {lagging, 20},
		"same term, longer":   {lagging, 200},
	} {
		t.Run(name, func(t *testing.T) {
			testcluster.Run(t, testcluster.Options{Seed: 3, Config: fixedLeaders}, func(c *testcluster.Cluster) {
				t := c.T
				c.StartAll()
				mustCreate(c, intact, "orders", 1)
				leadAll(c, tc.leader)
				c.Sleep(time.Second)
				snapshot := c.Member(restored).FS.Image(simfs.Strict)
				stopped := c.Member(lagging).FS.Image(simfs.Strict)
				c.Close(lagging) // hands over, so no split vote raises the term further
				first := produceLabeled(c, intact, "first", 100)
				c.Sleep(time.Second)
				c.Kill(restored)
				c.Close(intact) // its entries are on disk only

				c.Member(restored).FS, c.Member(lagging).FS = snapshot, stopped
				c.Recovered(lagging, restored)
				c.Start(lagging)
				c.Start(restored)
				c.WaitReady()
				second := produceLabeled(c, lagging, "second", tc.records)
				c.Sleep(time.Second)

				c.Recovered(intact)
				require.True(t, startAndExpectHalt(c, intact).Conflict)
				require.Equal(t, second, c.ReadAll(t.Context(), lagging, firstOrders))

				c.Kill(lagging)
				c.Kill(restored)
				recoverFrom(c, intact)
				c.Start(intact)
				c.WaitReady()
				kept := c.ReadAll(t.Context(), intact, firstOrders)
				require.Equal(t, first, kept[:min(len(kept), len(first))])
			})
		})
	}
}
