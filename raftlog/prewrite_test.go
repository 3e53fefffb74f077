package raftlog_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// startPrewriting starts a cluster of three whose groups may prewrite all entries but "command".
func startPrewriting(t *testing.T, seed uint64, groups int) *cluster {
	c := newCluster(t, seed, 3, groups)
	c.prewrite = func(data []byte) bool { return string(data) != "command" }
	c.startAll()
	for _, g := range c.groups {
		c.mustPropose(g, "creates the segment")
		c.settle(g)
	}
	return c
}

// largeRecord returns a record that is worth prewriting.
func largeRecord(name string) string { return strings.Repeat(name+" ", 9000/(len(name)+1)) }

// proposeAll proposes records in one turn of the loop, and returns the channel of their outcomes.
func proposeAll(g *raftlog.Group, records ...string) <-chan raftlog.Proposal {
	done := make(chan raftlog.Proposal, len(records))
	g.OnTurn(func() {
		for _, r := range records {
			g.Propose([]byte(r), func(p raftlog.Proposal) { done <- p })
		}
	})
	return done
}

func syncsSegment(op simfs.Op) bool {
	return op.Kind == simfs.OpSync && strings.HasSuffix(op.Path, ".seg")
}

// stallSegments blocks the syncs of the segments of group 1 on n.
func stallSegments(n *node) (release func()) {
	gate := make(chan struct{})
	n.disk.SetHook(func(op simfs.Op) error {
		if syncsSegment(op) && strings.Contains(op.Path, "/groups/1/") {
			<-gate
		}
		return nil
	})
	return sync.OnceFunc(func() { close(gate) })
}

// references returns the number of entries that the journal of n has only references to.
func (n *node) references(t testing.TB) (count int) {
	disk, dir := n.disk.Image(simfs.Kill), fmt.Sprintf("/node/%v", n.id)
	require.NoError(t, disk.RemoveAll(dir+"/groups"))
	off, err := storage.ReadOffline(disk, dir)
	require.NoError(t, err)
	for _, st := range off.Replicas {
		for _, e := range st.Tail {
			if e.Lost() {
				count++
			}
		}
	}
	return count
}

func TestOnlyBusyGroupsPrewrite(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startPrewriting(t, 1, 1)
		defer c.stopAll()
		virtual.Sleep(2 * election)
		leader := c.leader(1)
		c.mustPropose(1, largeRecord("alone"))
		c.mustPropose(1, largeRecord("alone again"))
		c.settle(1)
		for _, n := range c.nodes {
			require.Zero(t, n.references(t))
		}

		done := proposeAll(leader.groups[1], "command", largeRecord("after a command"))
		require.NoError(t, (<-done).Err)
		require.NoError(t, (<-done).Err)
		require.Zero(t, leader.references(t))

		c.settle(1)
		proposeAll(leader.groups[1], largeRecord("a"), "small", largeRecord("b"))
		virtual.Sleep(tick)
		for _, n := range c.nodes {
			require.Equal(t, 2, n.references(t))
		}
	})
}

func TestStalledPrewriteIsADiskStall(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startPrewriting(t, 1, 2)
		defer c.stopAll()
		faulty := c.leader(1)
		release := stallSegments(faulty)
		defer release()
		proposeAll(faulty.groups[1], largeRecord("a"), largeRecord("b"))
		virtual.Sleep(tick)
		var synced atomic.Bool
		faulty.groups[1].ProposeSynced([]byte("held"), func() { synced.Store(true) }, func(raftlog.Proposal) {})

		// A replica applies only what its own journal has synced.
		c.mustPropose(2, "the other group goes on")
		require.Len(t, c.settle(2), 2)
		require.Zero(t, faulty.host.Stalled())

		virtual.Sleep(stallTimeout + 2*election)
		require.GreaterOrEqual(t, faulty.host.Stalled(), stallTimeout)
		require.NotSame(t, faulty, c.leader(1))
		require.False(t, synced.Load())
		release()
		c.mustPropose(1, "last")
		require.Len(t, c.settle(1), 5)
		require.True(t, synced.Load())
		require.Zero(t, faulty.host.Stalled())
	})
}

// Earlier entries are applied, and the journal rotates, while a frame waits for its Prewrite.
func TestRotationOvertakesAPrewrite(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startPrewriting(t, 1, 1)
		defer c.stopAll()
		leader := c.leader(1)
		early := proposeAll(leader.groups[1], "a", "b")
		virtual.Sleep(c.net.latency / 2)
		release := stallSegments(leader)
		defer release()
		late := proposeAll(leader.groups[1], largeRecord("c"))
		virtual.Sleep(c.net.latency / 2)
		proposeAll(leader.groups[1], largeRecord("keeps the new commit index from joining c"))
		require.NoError(t, (<-early).Err)
		leader.host.CutJournal()
		virtual.Sleep(tick)
		require.Empty(t, late)
		release()
		require.NoError(t, (<-late).Err)
		require.NoError(t, leader.host.Failed())
	})
}

// Closing a group passes its held frames to the journal at once, before the frame that detaches it.
func TestSetAsideDuringAPrewrite(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startPrewriting(t, 1, 1)
		defer c.stopAll()
		n := c.leader(1)
		release := stallSegments(n)
		defer release()
		for _, name := range []string{"runs", "waits"} {
			proposeAll(n.groups[1], largeRecord(name), largeRecord(name))
			virtual.Sleep(time.Millisecond)
		}
		detached := make(chan error, 1)
		go func() { detached <- n.host.SetAside(t.Context(), replicaOf(1, n.id)) }()
		virtual.Sleep(tick)
		off, err := storage.ReadOffline(n.disk.Image(simfs.Strict), fmt.Sprintf("/node/%v", n.id))
		require.NoError(t, err)
		tail := off.Replicas[0].Tail
		require.Equal(t, largeRecord("waits"), string(tail[len(tail)-1].Data))
		release()
		require.NoError(t, <-detached)
		virtual.Sleep(election)
		require.NoError(t, n.host.Failed())
	})
}

// A replica that lost prewritten entries stays out of elections until a copy covers them.
func TestLostPrewrittenEntries(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startPrewriting(t, 1, 1)
		defer c.stopAll()
		n := c.leader(1)
		c.net.isolate(n.id, true)
		proposeAll(n.groups[1], largeRecord("a"), largeRecord("b"))
		virtual.Sleep(tick)
		c.crash(n, simfs.Strict)
		require.NoError(t, n.disk.RemoveAll(fmt.Sprintf("/node/%v/groups", n.id)))
		require.ErrorIs(t, c.start(n), storage.ErrLogLost)

		off, err := storage.ReadOffline(n.disk.Image(simfs.Strict), fmt.Sprintf("/node/%v", n.id))
		require.NoError(t, err)
		st := off.Replicas[0]
		require.Equal(t, -1, raftlog.ChooseSurvivor([]raftlog.LogEnd{raftlog.LogEndOf(st, 0)}))
		_, err = raftlog.ForcedEntries(st, raftlog.RecoveryTerm(st.Hard.Term))
		require.ErrorContains(t, err, "is lost")

		last := st.Tail[len(st.Tail)-1]
		copied := raftlog.Begin{Reset: 9, Index: last.Index - 1, Term: last.Term, Conf: st.Conf}
		require.ErrorAs(t, n.host.RestoreLog(t.Context(), st.Replica, copied, last.Term), new(*raftlog.ResetError))
		copied.Index++
		require.NoError(t, n.host.RestoreLog(t.Context(), st.Replica, copied, last.Term))
	})
}

// burstLoad proposes a few records at once on every node, most of them large, until stop is closed.
func (c *cluster) burstLoad(acked *acknowledged, stop <-chan struct{}, wg *sync.WaitGroup) {
	for _, n := range c.nodes {
		wg.Go(func() {
			for i := 0; ; i++ {
				select {
				case <-stop:
					return
				case <-time.After(time.Duration(1+i*7%90) * time.Millisecond):
				}
				g := c.groups[i%len(c.groups)]
				for k := range 1 + i%3 {
					data := fmt.Sprintf("%v.%d.%d", n.id, i, k)
					if (i+k)%5 > 0 {
						data = largeRecord(data)
					} else if k == 2 {
						data = "command"
					}
					n.group(g).Propose([]byte(data), func(p raftlog.Proposal) {
						if p.Err == nil {
							acked.add(g, p.Result.BaseOffset, data)
						}
					})
				}
			}
		})
	}
}

// reopen closes a group and opens it again, which may take a rewind of its log.
func (c *cluster) reopen(n *node, g raftlog.GroupID) {
	require.NoError(c.t, n.host.CloseGroup(c.t.Context(), replicaOf(g, n.id)))
	for {
		l := &ledger{}
		group, err := n.host.OpenGroup(c.options(n, g, l))
		if err == nil {
			n.ledgers[g] = l
			n.setGroup(g, group)
			return
		}
		require.ErrorIs(c.t, err, storage.ErrLogFailed)
		virtual.Sleep(election)
	}
}

// Under a load of large entries, leaders are cut off, groups reopened, segments fail to sync, and
// one node or all lose power.
func TestFaultsWithPrewrites(t *testing.T) {
	for seed := range uint64(seeds(40, 2)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			bubble(t, func(t *testing.T) { faultsWithPrewrites(t, seed) })
		})
	}
}

func faultsWithPrewrites(t *testing.T, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, 4))
	c := startPrewriting(t, seed, 2)
	defer c.stopAll()
	acked := &acknowledged{}
	var wg sync.WaitGroup
	stop := make(chan struct{})
	stopLoad := sync.OnceFunc(func() { close(stop); wg.Wait() })
	defer stopLoad()
	c.burstLoad(acked, stop, &wg)
	slow := func(next simfs.Hook) simfs.Hook {
		return func(op simfs.Op) error {
			if op.Kind == simfs.OpSync {
				virtual.Sleep(time.Duration(op.Seq%7) * time.Millisecond)
			}
			return next(op)
		}
	}
	for range 8 {
		for _, n := range c.nodes {
			n.disk.SetHook(slow(func(simfs.Op) error { return nil }))
		}
		g := c.groups[rng.IntN(len(c.groups))]
		n, victims := c.leader(g), c.nodes
		virtual.Sleep(time.Duration(rng.IntN(300)) * time.Millisecond)
		switch rng.IntN(5) {
		case 0:
			c.net.isolate(n.id, true)
			virtual.Sleep(3 * election)
			c.net.isolate(n.id, false)
		case 1:
			c.reopen(c.nodes[rng.IntN(3)], g)
		case 2:
			var failed atomic.Bool
			n.disk.SetHook(slow(func(op simfs.Op) error {
				if syncsSegment(op) && failed.CompareAndSwap(false, true) {
					return syscall.EIO
				}
				return nil
			}))
			virtual.Sleep(election)
			failed.Store(true)
			for _, g := range c.groups {
				c.reopen(n, g)
			}
		case 3:
			victims = []*node{n}
			fallthrough
		default:
			for _, n := range victims {
				n.disk.SetHook(slow(simfs.CrashAt(n.disk.Ops() + 1 + rng.Int64N(60))))
			}
			virtual.Sleep(election / 2)
			for _, n := range victims {
				c.crash(n, simfs.Survival(rng.IntN(4)))
			}
			for _, n := range victims {
				require.NoError(t, c.start(n))
			}
		}
	}
	stopLoad()
	virtual.Sleep(4 * election)
	t.Logf("seed %d: %d acknowledged records", seed, acked.check(t, c))
	for _, n := range c.nodes {
		for _, g := range n.groups {
			_, err := g.Log().Verify(0).Step(1 << 30)
			require.NoError(t, err)
		}
	}
}
