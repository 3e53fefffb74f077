//go:build integration

package scalebench

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/invariant"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// countingClock counts the timers that are made, and the ticks that are sent.
type countingClock struct {
	clock.Clock
	count *atomic.Int64
}

func (c countingClock) NewTimer(d time.Duration) clock.Timer {
	c.count.Add(1)
	return c.Clock.NewTimer(d)
}

func (c countingClock) NewTicker(d time.Duration) clock.Ticker {
	t := countingTicker{c.Clock.NewTicker(d), make(chan struct{})}
	go func() {
		for {
			select {
			case <-time.After(d):
				c.count.Add(1)
			case <-t.stopped:
				return
			}
		}
	}()
	return t
}

type countingTicker struct {
	clock.Ticker
	stopped chan struct{}
}

func (t countingTicker) Stop() {
	t.Ticker.Stop()
	close(t.stopped)
}

// runIdle calls f with a cluster that has a topic "t" and has come to rest.
func runIdle(t *testing.T, nodes int, f func(c *testcluster.Cluster, timers *atomic.Int64)) {
	testcluster.Run(t, testcluster.Options{Nodes: nodes}, func(c *testcluster.Cluster) {
		timers := new(atomic.Int64)
		ctx := invariant.With(c.T.Context(), &invariant.Watch{Clock: countingClock{clock.System(), timers}})
		for i := range nodes {
			cfg := c.Config(i)
			cfg.JournalBytes = 4 << 20
			require.NoError(c.T, c.OpenContext(ctx, i, cfg))
		}

		c.WaitReady()
		c.MustCreate(0, "t", 1)
		c.Sleep(21 * time.Second)
		f(c, timers)
	})
}

// The budgets are per node, and about a tenth above what is measured. With three nodes, the syncs
// of a minute vary from 58 to 71.
func TestCostOfAnIdleMinute(t *testing.T) {
	longtest.SkipSlow(t)
	for _, budget := range []struct{ nodes, syncs, bytes, timers int64 }{
		{1, 30, 70 << 10, 420},
		{3, 78, 166 << 10, 1600},
	} {
		runIdle(t, int(budget.nodes), func(c *testcluster.Cluster, counter *atomic.Int64) {
			var syncs, bytes, timers []int64
			for range 3 {
				before := c.Member(0).FS.Counts("/")
				counter.Store(0)
				c.Sleep(time.Minute)

				after := c.Member(0).FS.Counts("/")
				syncs = append(syncs, after.Syncs-before.Syncs)
				bytes = append(bytes, after.BytesWritten-before.BytesWritten)
				timers = append(timers, counter.Load()/budget.nodes)
			}

			// The cheapest minute leaves out occasional work.
			c.T.Logf("one node of %d: %d syncs, %d bytes, %d timers", budget.nodes, syncs, bytes, timers)
			require.LessOrEqual(c.T, slices.Min(syncs), budget.syncs)
			require.LessOrEqual(c.T, slices.Min(bytes), budget.bytes)
			require.LessOrEqual(c.T, slices.Min(timers), budget.timers)
		})
	}
}

func TestAnIdleNodeSeesAStalledWriteInTime(t *testing.T) {
	runIdle(t, 1, func(c *testcluster.Cluster, _ *atomic.Int64) {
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
