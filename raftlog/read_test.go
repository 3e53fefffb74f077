package raftlog_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
)

// Across leader changes, a read on any node sees every write that was acknowledged before it
// began.
//
// Property: R25
func TestReadsSeeAcknowledgedWrites(t *testing.T) {
	longtest.SkipSlow(t)
	for seed := range uint64(seeds(6, 2)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			bubble(t, func(t *testing.T) { readUnderFaults(t, seed) })
		})
	}
}

func readUnderFaults(t *testing.T, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, 4))
	c := startCluster(t, seed, 3, 1)
	defer c.stopAll()
	var newest atomic.Uint64 // index of the newest acknowledged write
	var reads, writes atomic.Int64
	var wg sync.WaitGroup
	stop := make(chan struct{})
	worker := func(f func(n *node)) {
		wg.Go(func() {
			for i := 0; ; i++ {
				select {
				case <-stop:
					return
				default:
				}
				f(c.nodes[i%3])
				virtual.Sleep(3 * time.Millisecond)
			}
		})
	}
	for range 2 {
		worker(func(n *node) {
			p := n.propose(1, "write")
			if p.Err != nil {
				c.outcome(p.Err)
				return
			}
			writes.Add(1)
			for old := newest.Load(); uint64(p.Index) > old && !newest.CompareAndSwap(old, uint64(p.Index)); old = newest.Load() {
			}
		})
		worker(func(n *node) {
			ctx, cancel := withTimeout(election)
			defer cancel()
			least := raftlog.Index(newest.Load())
			at, err := n.groups[1].ReadIndex(ctx)
			if err != nil {
				c.outcome(err)
				return
			}
			reads.Add(1)
			if at < least {
				t.Errorf("seed %d: read at %d on %v, %d was acknowledged before it began", seed, at, n.id, least)
			}
			if applied := n.groups[1].Status().Applied; applied < at {
				t.Errorf("seed %d: read at %d, applied %d", seed, at, applied)
			}
		})
	}
	for range 12 {
		n := c.nodes[rng.IntN(3)]
		if rng.IntN(2) == 0 {
			n = c.leader(1)
		}
		switch rng.IntN(3) {
		case 0:
			ctx, cancel := withTimeout(election)
			_ = n.groups[1].TransferLeadership(ctx, 0)
			cancel()
		case 1:
			c.net.isolate(n.id, true)
		}
		virtual.Sleep(time.Duration(rng.IntN(1500)) * time.Millisecond)
		c.net.isolate(n.id, false)
		virtual.Sleep(time.Duration(rng.IntN(500)) * time.Millisecond)
	}
	close(stop)
	wg.Wait()
	require.Greater(t, writes.Load(), int64(100))
	require.Greater(t, reads.Load(), int64(100))
}

// A restarted sole voter serves no read until it has committed in its term, which raft does not
// check.
//
// Property: R25
func TestReadOnRestartedSingleVoter(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 1, 1)
		defer c.stopAll()
		var last raftlog.Proposal
		for i := range 30 {
			last = c.mustPropose(1, fmt.Sprint(i))
		}
		n := c.nodes[0]
		c.crash(n, simfs.Strict)
		require.NoError(t, c.start(n))
		ctx, cancel := withTimeout(10 * election)
		defer cancel()
		at, err := n.groups[1].ReadIndex(ctx)
		require.NoError(t, err)
		require.GreaterOrEqual(t, at, last.Index)
		require.GreaterOrEqual(t, len(n.ledgers[1].snapshot()), 30)
	})
}

// A leader that was paused during an election must not serve reads from its stale state.
//
// Property: R25
func TestPausedLeaderAnswersNoReads(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1, 3, 1)
		defer c.stopAll()
		var paused [4]atomic.Pointer[chan struct{}]
		c.config = func(cfg *raftlog.Config) {
			cfg.StepHook = func(*raftlog.Core, *raftlog.Effects) {
				if gate := paused[cfg.Node].Load(); gate != nil {
					<-*gate
				}
			}
		}
		c.startAll()
		c.mustPropose(1, "before")
		old := c.leader(1)
		gate := make(chan struct{})
		open := sync.OnceFunc(func() { close(gate) })
		defer open()
		paused[old.id].Store(&gate)
		c.net.isolate(old.id, true)
		var written raftlog.Proposal
		for i := 0; i < 400 && written.Index == 0; i++ { // votes may split
			virtual.Sleep(tick)
			for _, n := range c.nodes {
				if n != old && n.groups[1].Status().Role == raftlog.RoleLeaderActive {
					if p := n.propose(1, "while it was paused"); p.Err == nil {
						written = p
					}
				}
			}
		}
		require.NotZero(t, written.Index)
		require.Equal(t, raftlog.RoleLeaderActive, old.groups[1].Status().Role)
		read := make(chan raftlog.Index, 1)
		go func() {
			ctx, cancel := withTimeout(10 * election)
			defer cancel()
			at, _ := old.groups[1].ReadIndex(ctx)
			read <- at
		}()
		virtual.Sleep(time.Millisecond)
		open()
		paused[old.id].Store(nil)
		virtual.Sleep(election)
		c.net.isolate(old.id, false)
		if at := <-read; at != 0 {
			require.GreaterOrEqual(t, at, written.Index)
		}
		c.settle(1)
	})
}

// A group that is only read goes to sleep now and then, even while its leader confirms a read.
func TestRoundTripsOfReadsOnAFollower(t *testing.T) {
	for voters, roundTrips := range map[int]time.Duration{3: 1, 5: 2} {
		t.Run(fmt.Sprint(voters), func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				const g = 2 // group 1 never sleeps
				c := newCluster(t, 1, voters, g)
				c.config = func(cfg *raftlog.Config) { cfg.Sleep = func() bool { return true } }
				defer c.stopAll()
				c.startAll()
				c.mustPropose(g, "a")
				c.settle(g)
				follower := c.without(c.leader(g))[0]

				for range 500 {
					began := time.Now()
					_, err := follower.group(g).ReadIndex(t.Context())
					require.NoError(t, err)
					require.Equal(t, roundTrips*2*c.net.latency, time.Since(began))
					virtual.Sleep(130 * time.Microsecond) // so that the ticks meet each phase of a read
				}
			})
		})
	}
}

// ReadIndex returns only after its index is applied.
//
// Property: R25
func TestReadWaitsForApply(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 1)
		defer c.stopAll()
		c.mustPropose(1, "before")
		leader := c.leader(1)
		follower := c.nodes[int(leader.id)%3]
		c.settle(1)
		gate := make(chan struct{})
		open := sync.OnceFunc(func() { close(gate) })
		defer open()
		follower.ledgers[1].blockApply(gate)
		p := c.mustPropose(1, "behind the gate")

		ctx, cancel := withTimeout(time.Second)
		defer cancel()
		_, err := follower.groups[1].ReadIndex(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		open()
		ctx, cancel = withTimeout(time.Second)
		defer cancel()
		at, err := follower.groups[1].ReadIndex(ctx)
		require.NoError(t, err)
		require.GreaterOrEqual(t, at, p.Index)
	})
}

// An entry counts as applied only after StateMachine.Applied has returned.
//
// Property: R25
func TestReadWaitsForAppliedCallback(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 1)
		defer c.stopAll()
		c.mustPropose(1, "before")
		c.settle(1)
		leader := c.leader(1)
		follower := c.nodes[int(leader.id)%3]
		appliedGate := make(chan struct{})
		open := sync.OnceFunc(func() { close(appliedGate) })
		defer open()
		follower.ledgers[1].blockApplied(appliedGate)
		p := c.mustPropose(1, "behind the curtain")
		virtual.Sleep(tick)
		require.Contains(t, follower.ledgers[1].snapshot(), "behind the curtain")
		at, _ := follower.groups[1].Readable()
		require.Less(t, at, p.Index)
		require.Less(t, follower.groups[1].Status().Applied, p.Index)
		ctx, cancel := withTimeout(time.Second)
		defer cancel()
		_, err := follower.groups[1].ReadIndex(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		open()
		ctx, cancel = withTimeout(time.Second)
		defer cancel()
		at, err = follower.groups[1].ReadIndex(ctx)
		require.NoError(t, err)
		require.GreaterOrEqual(t, at, p.Index)
		require.GreaterOrEqual(t, follower.ledgers[1].publishedIndex(), p.Index)

		// The proposer is not notified earlier either.
		appliedGate = make(chan struct{})
		open = sync.OnceFunc(func() { close(appliedGate) })
		defer open()
		leader.ledgers[1].blockApplied(appliedGate)
		done := make(chan raftlog.Proposal, 1)
		leader.groups[1].Propose([]byte("y"), func(p raftlog.Proposal) { done <- p })
		virtual.Sleep(time.Second)
		require.Empty(t, done)
		open()
		require.NoError(t, (<-done).Err)
	})
}

// Property: P3
func TestReadable(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 1)
		defer c.stopAll()
		p := c.mustPropose(1, "x")
		c.settle(1)
		leader := c.leader(1)
		follower := c.nodes[int(leader.id)%3]
		at, ok := follower.groups[1].Readable()
		require.True(t, ok)
		require.GreaterOrEqual(t, at, p.Index)

		// After a restart without a leader, it is not readable.
		c.crash(follower, simfs.Strict)
		c.net.isolate(follower.id, true)
		require.NoError(t, c.start(follower))
		virtual.Sleep(4 * election)
		_, ok = follower.groups[1].Readable()
		require.False(t, ok)
		c.net.isolate(follower.id, false)
		c.mustPropose(1, "y")
		c.settle(1)
		_, ok = follower.groups[1].Readable()
		require.True(t, ok)
	})
}
