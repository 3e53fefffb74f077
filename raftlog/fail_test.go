package raftlog_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
)

// stallSyncs makes the journal syncs of a node wait until they are released.
func stallSyncs(n *node) (release func()) {
	gate := make(chan struct{})
	n.disk.SetHook(func(op simfs.Op) error {
		if op.Kind == simfs.OpSync && strings.Contains(op.Path, "/journal/") {
			<-gate
		}
		return nil
	})
	return sync.OnceFunc(func() { close(gate) })
}

var errDisk = errors.New("the disk says no")

// A panic or an error in a state machine fails only its group, and only on this node.
//
// Property: L1, R27
func TestStateMachineFails(t *testing.T) {
	for _, how := range []string{"panic", "error"} {
		t.Run(how, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := newCluster(t, 1, 3, 2)
				defer c.stopAll()
				c.ledger = func(l *ledger, n *node, g raftlog.GroupID) {
					if n.id == 1 && g == 1 && how == "panic" {
						l.poison = []byte("poison")
					}
					if n.id == 1 && g == 1 && how == "error" {
						l.refuse = []byte("poison")
					}
				}
				c.startAll()
				c.mustPropose(1, "x")
				faulty := c.nodes[0]
				if c.leader(1) != faulty {
					ctx, cancel := withTimeout(5 * election)
					defer cancel()
					require.NoError(t, c.leader(1).groups[1].TransferLeadership(ctx, replicaOf(1, 1)))
				}
				require.Equal(t, faulty, c.leader(1))
				p := faulty.propose(1, "poison")
				var failed *raftlog.GroupFailedError
				require.ErrorAs(t, p.Err, &failed)
				require.Equal(t, raftlog.OutcomeUnknown, raftlog.OutcomeOf(p.Err))
				require.Equal(t, replicaOf(1, 1), failed.Replica)
				require.NoError(t, faulty.host.Failed())

				synctest.Wait() // let the loop see the failure; earlier proposals would have an unknown outcome
				p = faulty.propose(1, "more")
				require.ErrorAs(t, p.Err, &failed)
				require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(p.Err))
				ctx, cancel := withTimeout(time.Minute)
				defer cancel()
				_, err := faulty.groups[1].ReadIndex(ctx)
				require.ErrorAs(t, err, &failed)
				virtual.Sleep(tick)
				status := faulty.groups[1].Status()
				require.Equal(t, raftlog.RoleResigned, status.Role)
				require.ErrorAs(t, status.Failed, &failed)
				require.NoError(t, faulty.groups[2].Status().Failed)
				require.Equal(t, 1, faulty.host.Stats().GroupsFailed)

				require.NotEqual(t, faulty, c.leader(1))
				c.mustPropose(1, "the others go on")
				for i := range 200 { // rotations carry the failed group
					c.mustPropose(2, fmt.Sprint(i, strings.Repeat("x", 1000)))
				}
				require.NotZero(t, faulty.host.Stats().Rotations)
				require.NoError(t, faulty.host.Failed())

				// After it is repaired and reopened, the group has lost nothing.
				c.ledger = nil
				if how == "panic" {
					c.crash(faulty, simfs.Strict)
					require.NoError(t, c.start(faulty))
				} else {
					require.NoError(t, faulty.host.CloseGroup(ctx, replicaOf(1, 1)))
					l := &ledger{}
					group, err := faulty.host.OpenGroup(c.options(faulty, 1, l))
					require.NoError(t, err)
					faulty.ledgers[1] = l
					faulty.setGroup(1, group)
				}
				c.mustPropose(1, "again")
				require.Equal(t, []string{"x", "poison", "the others go on", "again"}, c.settle(1))
			})
		})
	}
}

// A panic in a proposal's callback fails only that group.
//
// Property: L1
func TestCallbackPanics(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 1, 2)
		defer c.stopAll()
		n := c.nodes[0]
		n.groups[1].Propose([]byte("x"), func(raftlog.Proposal) { panic("a bug") })
		virtual.Sleep(time.Second)
		require.Equal(t, raftlog.RoleResigned, n.groups[1].Status().Role)
		c.mustPropose(2, "x")
		// The same holds for a proposal that the loop rejects.
		n.groups[2].Propose(nil, func(p raftlog.Proposal) {
			require.ErrorIs(t, p.Err, raftlog.ErrEmptyProposal)
			panic("a bug")
		})
		virtual.Sleep(time.Second)
		require.Equal(t, raftlog.RoleResigned, n.groups[2].Status().Role)
		require.NoError(t, n.host.Failed())
	})
}

// A panic in a hook fails the host, and with it all pending and later requests.
//
// Property: L1, P9
func TestHookPanics(t *testing.T) {
	for _, loops := range []int{1, 3} {
		t.Run(fmt.Sprint(loops, " loops"), func(t *testing.T) { testHookPanics(t, loops) })
	}
}

func testHookPanics(t *testing.T, loops int) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1, 1, 3)
		defer c.stopAll()
		var boom atomic.Bool
		c.config = func(cfg *raftlog.Config) {
			cfg.Loops = loops
			cfg.StepHook = func(*raftlog.Core, *raftlog.Effects) {
				if boom.Load() {
					panic("a bug")
				}
			}
		}
		c.startAll()
		for _, g := range c.groups {
			c.mustPropose(g, "x")
		}
		n := c.nodes[0]
		release := stallSyncs(n)
		defer release()
		ended := make(chan error, 100)
		propose := func() {
			for _, g := range c.groups {
				n.groups[g].Propose([]byte("y"), func(p raftlog.Proposal) { ended <- p.Err })
			}
		}
		propose()
		virtual.Sleep(tick / 2)
		require.Empty(t, ended)
		boom.Store(true)
		release()
		for range 20 { // use both inboxes
			propose()
			virtual.Sleep(tick)
		}
		require.Len(t, ended, 63)
		for range 63 {
			err := <-ended
			var failed *raftlog.HostFailedError
			require.ErrorAs(t, err, &failed)
			c.outcome(err)
		}
		for _, g := range c.groups {
			require.Equal(t, raftlog.RoleResigned, n.groups[g].Status().Role)
			ctx, cancel := withTimeout(time.Minute)
			_, err := n.groups[g].ReadIndex(ctx)
			require.NoError(t, ctx.Err())
			cancel()
			require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(err), "%v", err)
		}
	})
}

// A node whose journal fails stops acknowledging, and its pending proposals have an unknown
// outcome. The other nodes continue.
//
// Property: S5
func TestJournalFails(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 2)
		defer c.stopAll()
		c.mustPropose(1, "x")
		faulty := c.leader(1)
		faulty.disk.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync && strings.Contains(op.Path, "/journal/") {
				return errDisk
			}
			return nil
		})
		p := faulty.propose(1, "y")
		require.ErrorIs(t, p.Err, errDisk)
		require.Equal(t, raftlog.OutcomeUnknown, raftlog.OutcomeOf(p.Err))
		require.ErrorIs(t, faulty.host.Failed(), errDisk)
		virtual.Sleep(tick)
		for _, g := range c.groups {
			require.ErrorIs(t, faulty.groups[g].Status().Failed, errDisk)
			p = faulty.propose(g, "z")
			require.ErrorIs(t, p.Err, errDisk)
			require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(p.Err))
			require.NotEqual(t, faulty, c.leader(g))
			c.mustPropose(g, "the others go on")
		}
		_, err := faulty.host.OpenGroup(raftlog.GroupOptions{Group: 1, Replica: 999, Machine: &ledger{}})
		c.outcome(err)
		faulty.host.Abort()
	})
}

// A log write error fails only that group, and a restart restores the log.
//
// Property: S5, R27
func TestLogFails(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 2)
		defer c.stopAll()
		c.mustPropose(1, "x")
		c.settle(1)
		faulty := c.nodes[int(c.leader(1).id)%3] // a follower
		faulty.disk.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpWrite && strings.Contains(op.Path, "/groups/1/") {
				return errDisk
			}
			return nil
		})
		for i := range 150 {
			c.mustPropose(1, fmt.Sprint(i, strings.Repeat("x", 1000)))
			c.mustPropose(2, fmt.Sprint(i))
		}
		virtual.Sleep(time.Second)
		require.Equal(t, raftlog.RoleResigned, faulty.groups[1].Status().Role)
		require.NoError(t, faulty.host.Failed())
		require.NotZero(t, faulty.host.Stats().Rotations)
		c.crash(faulty, simfs.Strict)
		require.NoError(t, c.start(faulty))
		c.mustPropose(1, "y")
		require.Len(t, c.settle(1), 152)
	})
}

// failLog makes an operation on the files of a group's logs fail.
func failLog(n *node, g raftlog.GroupID, kind simfs.OpKind) {
	n.disk.SetHook(func(op simfs.Op) error {
		if op.Kind == kind && strings.Contains(op.Path, fmt.Sprintf("/groups/%d/", g)) {
			return errDisk
		}
		return nil
	})
}

// A failed log blocks neither checkpoints nor the deletion of journal files, and a restart
// restores it.
//
// Property: S5, R27
func TestFailedLogsDoNotPinTheJournal(t *testing.T) {
	for name, kind := range map[string]simfs.OpKind{"write": simfs.OpWrite, "sync": simfs.OpSync} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := startCluster(t, 1, 1, 2)
				defer c.stopAll()
				n := c.nodes[0]
				c.mustPropose(1, "x")
				failLog(n, 1, kind)
				y := n.propose(1, "y")
				before := n.host.Stats().Checkpoints
				for range 5 {
					c.rotate(n, 2)
				}
				require.Equal(t, raftlog.RoleResigned, n.groups[1].Status().Role)
				require.GreaterOrEqual(t, n.host.Stats().Checkpoints, before+10)
				files, err := n.disk.List("/node/n1/journal")
				require.NoError(t, err)
				require.Less(t, len(files), 10)
				require.Equal(t, kind == simfs.OpSync, y.Err == nil, "%v", y.Err)
				c.crash(n, simfs.Strict)
				require.NoError(t, c.start(n))
				c.mustPropose(1, "z")
				require.Equal(t, []string{"x", "y", "z"}, c.settle(1))
			})
		})
	}
}

// Carrying over more than a full generation does not by itself trigger another rotation.
func TestRotationsFollowWhatIsWritten(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 1, 2)
		defer c.stopAll()
		n := c.nodes[0]
		c.mustPropose(1, "x")
		failLog(n, 1, simfs.OpWrite)
		require.Error(t, n.propose(1, strings.Repeat("z", 300<<10)).Err)
		for range 20 { // idle, except for empty rounds
			n.propose(2, "a")
			virtual.Sleep(time.Second)
		}
		rotations := n.host.Stats().Rotations
		require.LessOrEqual(t, rotations, uint64(2))
		for range 300 {
			c.mustPropose(2, strings.Repeat("y", 3000)) // 900 KB
		}
		more := n.host.Stats().Rotations - rotations
		require.NotZero(t, more)
		require.LessOrEqual(t, more, uint64(4), "300 KB are carried over")
		require.NoError(t, n.host.Failed())
	})
}

// An acknowledgement needs a sync on a majority: one stalled journal does not block it, but two
// do.
//
// Property: P8
func TestAcknowledgedMeansQuorum(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 1)
		defer c.stopAll()
		c.mustPropose(1, "x")
		c.settle(1)
		leader := c.leader(1)
		one, two := c.nodes[int(leader.id)%3], c.nodes[(int(leader.id)+1)%3]
		free := stallSyncs(one)
		defer free()
		c.mustPropose(1, "one journal is stuck")
		freeToo := stallSyncs(two)
		defer freeToo()
		done := make(chan raftlog.Proposal, 1)
		leader.groups[1].Propose([]byte("two journals are stuck"), func(p raftlog.Proposal) { done <- p })
		virtual.Sleep(election / 2)
		require.Empty(t, done)
		freeToo()
		require.NoError(t, (<-done).Err)
		free()
		c.settle(1)
	})
}
