package raftlog_test

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

// inOneTurn makes the next turn of n's loop see everything that post queues.
func inOneTurn(t *testing.T, n *node, post func()) {
	held, release := make(chan struct{}), make(chan struct{})
	require.True(t, n.group(1).OnTurn(func() { close(held); <-release }))
	<-held
	post()
	close(release)
}

// Four loops each get a quarter of the groups, and work at the same time.
func TestLoopsShareTheGroups(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const loops, groups = 4, 16
		c := newCluster(t, 1, 1, groups)
		defer c.stopAll()
		var (
			measuring     atomic.Bool
			mu            sync.Mutex
			entries       = map[*raftlog.Effects]int{} // each loop has its own Effects
			running, peak int
		)
		c.config = func(cfg *raftlog.Config) {
			cfg.Loops = loops
			cfg.StepHook = func(_ *raftlog.Core, e *raftlog.Effects) {
				if !measuring.Load() || e.Append == nil {
					return
				}
				mu.Lock()
				entries[e] += len(e.Append.Frame.Entries)
				running++
				peak = max(peak, running)
				mu.Unlock()
				time.Sleep(time.Millisecond)
				mu.Lock()
				running--
				mu.Unlock()
			}
		}
		c.startAll()
		for _, g := range c.groups {
			c.mustPropose(g, "x")
		}
		n, ended := c.nodes[0], make(chan error, groups)
		measuring.Store(true)
		inOneTurn(t, n, func() {
			for _, g := range c.groups {
				n.group(g).Propose([]byte("y"), func(p raftlog.Proposal) { ended <- p.Err })
			}
		})
		for range groups {
			require.NoError(t, <-ended)
		}
		measuring.Store(false)
		synctest.Wait()

		mu.Lock()
		require.Equal(t, loops, peak)
		require.Len(t, entries, loops)
		for _, count := range entries {
			require.Equal(t, groups/loops, count)
		}
		mu.Unlock()

		c.stop(n) // all loops wrote to the one journal
		require.NoError(t, c.start(n))
		for _, g := range c.groups {
			c.mustPropose(g, "z")
			require.Equal(t, []string{"x", "y", "z"}, c.settle(g))
		}
	})
}

// What a loop leaves to the end of a parallel phase is not lost: here, the notification that an
// entry is synced.
func TestLoopsReportSyncedEntries(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1, 1, 4)
		defer c.stopAll()
		c.config = func(cfg *raftlog.Config) { cfg.Loops = 4 }
		c.startAll()
		for _, g := range c.groups {
			c.mustPropose(g, "x")
		}
		n := c.nodes[0]
		release := stallSyncs(n)
		defer release()
		var synced atomic.Int64
		inOneTurn(t, n, func() {
			for _, g := range c.groups {
				n.group(g).ProposeSynced([]byte("y"), func() { synced.Add(1) }, func(raftlog.Proposal) {})
			}
		})
		synctest.Wait()
		require.Zero(t, synced.Load())
		release()
		synctest.Wait()
		require.EqualValues(t, len(c.groups), synced.Load())
	})
}
