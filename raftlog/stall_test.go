package raftlog_test

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
)

const mtu = 1400

var aboveMTU = strings.Repeat("x", 2*mtu)

type senderFunc func(to raftlog.NodeID, class uint8, frame []byte)

func (f senderFunc) Send(to raftlog.NodeID, class uint8, frame []byte) { f(to, class, frame) }

// mtuCluster loses the large frames from one node, and those to another.
type mtuCluster struct {
	*cluster
	from, to atomic.Uint64
}

func withWrongMTU(t *testing.T, nodes int, f func(*testing.T, *mtuCluster)) {
	bubble(t, func(t *testing.T) {
		c := &mtuCluster{cluster: newCluster(t, 1, nodes, 2)}
		c.config = func(cfg *raftlog.Config) {
			network := cfg.Sender
			cfg.Sleep = func() bool { return true }
			cfg.Sender = senderFunc(func(to raftlog.NodeID, class uint8, frame []byte) {
				broken := c.from.Load() == uint64(cfg.Node) || c.to.Load() == uint64(to)
				if !broken || len(frame) <= mtu {
					network.Send(to, class, frame)
				}
			})
		}
		defer c.stopAll()

		c.startAll()
		c.mustPropose(1, "first")
		c.mustPropose(2, "first")
		virtual.Sleep(2 * election)
		f(t, c)
	})
}

// stall breaks the network of the leader of g, and gives it an entry that it cannot send.
func (c *mtuCluster) stall(g raftlog.GroupID) *node {
	lead := c.leader(g)
	c.from.Store(uint64(lead.id))
	lead.group(g).Propose([]byte(aboveMTU), func(raftlog.Proposal) {})
	return lead
}

func (c *mtuCluster) awaitNoStalls() {
	for _, n := range c.nodes {
		c.within(80*time.Second, "the stall ends", func() bool { return n.host == nil || len(n.host.ReplicationStalls()) == 0 })
	}
}

func TestALeaderThatCannotReplicateIsReplacedUntilItCan(t *testing.T) {
	longtest.SkipSlow(t)
	for g, nodes := range map[raftlog.GroupID]int{raftlog.MetadataGroup: 5, 2: 3} {
		withWrongMTU(t, nodes, func(t *testing.T, c *mtuCluster) {
			old := c.stall(g)
			c.within(16*time.Second, "another node leads", func() bool { return c.leader(g) != old })
			c.mustPropose(g, aboveMTU)
			lead := c.leader(g)
			handBack := func() error { return lead.group(g).TransferLeadership(t.Context(), replicaOf(g, old.id)) }

			virtual.Sleep(90 * time.Second)
			require.ErrorIs(t, handBack(), raftlog.ErrTransferFailed)
			require.Equal(t, []raftlog.ReplicationStall{{From: old.id}}, lead.host.ReplicationStalls())

			began := time.Now()
			require.ErrorIs(t, handBack(), raftlog.ErrTransferFailed)
			require.Zero(t, time.Since(began), "the attempt pauses no writes")

			c.from.Store(0)
			c.awaitNoStalls()
			require.NoError(t, handBack())
		})
	}
}

func TestASuspectNodeLeadsOnlyIfNoOtherCan(t *testing.T) {
	withWrongMTU(t, 3, func(t *testing.T, c *mtuCluster) {
		suspect := c.stall(2)
		c.within(16*time.Second, "another node leads", func() bool { return c.leader(2) != suspect })

		lead := c.leader(2)
		require.NoError(t, lead.group(2).Resign(t.Context(), replicaOf(2, suspect.id)))
		require.NotEqual(t, suspect.id, c.leader(2).id)

		c.stop(lead)
		c.mustPropose(2, "the stopped node lacks this")
		c.stop(c.leader(2))
		began := time.Now()
		require.NoError(t, c.start(lead))
		require.Equal(t, suspect.id, c.leader(2).id)
		require.Greater(t, time.Since(began), 5*election)
	})
}

func TestALeaderStaysIfAnotherWouldDoNoBetter(t *testing.T) {
	type stalls = []raftlog.ReplicationStall
	for name, cause := range map[string]func(c *mtuCluster, lead, a, b *node) stalls{
		"it commits without one follower": func(c *mtuCluster, lead, a, _ *node) stalls {
			c.to.Store(uint64(a.id))
			return stalls{{From: lead.id, To: a.id, Group: 2}}
		},
		"the others are no majority": func(c *mtuCluster, lead, a, b *node) stalls {
			c.stop(b)
			c.from.Store(uint64(lead.id))
			return stalls{{From: lead.id, To: a.id, Group: 2}, {From: lead.id}}
		},
		"the followers wait for their disks": func(_ *mtuCluster, _, a, b *node) stalls {
			end := time.Now().Add(40 * time.Second)
			hang := func(op simfs.Op) error {
				if op.Kind == simfs.OpSync {
					time.Sleep(time.Until(end))
				}
				return nil
			}
			a.disk.SetHook(hang)
			b.disk.SetHook(hang)
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			withWrongMTU(t, 3, func(t *testing.T, c *mtuCluster) {
				lead := c.leader(2)
				term := lead.group(2).Status().Term
				want := cause(c, lead, c.without(lead)[0], c.without(lead)[1])
				lead.group(2).Propose([]byte(aboveMTU), func(raftlog.Proposal) {})

				virtual.Sleep(35 * time.Second)
				require.Equal(t, want, lead.host.ReplicationStalls())
				require.Equal(t, raftlog.RoleLeaderActive, lead.group(2).Status().Role)

				c.from.Store(0)
				c.to.Store(0)
				virtual.Sleep(6 * time.Second)
				c.awaitNoStalls()
				require.Len(t, c.settle(2), 2)
				require.Equal(t, term, lead.group(2).Status().Term)
			})
		})
	}
}

// slowLinks gives each peer and class a queue that drains at rate bytes per second. With
// fastProbes, ClassBulk is exempt.
func slowLinks(network raftlog.Sender, rate int, fastProbes bool) raftlog.Sender {
	free := map[[2]uint64]time.Time{}
	return senderFunc(func(to raftlog.NodeID, class uint8, frame []byte) {
		if fastProbes && class == raftlog.ClassBulk {
			network.Send(to, class, frame)
			return
		}

		link := [2]uint64{uint64(to), uint64(class)}
		wait := max(0, time.Until(free[link])) + time.Duration(len(frame))*time.Second/time.Duration(rate)
		free[link] = time.Now().Add(wait)
		time.AfterFunc(wait, func() { network.Send(to, class, frame) })
	})
}

func TestALargeEntryCommitsOnASlowLink(t *testing.T) {
	longtest.SkipSlow(t)
	for _, tc := range []struct {
		bytes, rate, elections int
		fastProbes             bool
	}{
		{16 << 20, 1_000_000, 0, true},
		{12 << 20, 200_000, 0, false},
		{4 << 20, 30_000, 0, false},
		{1 << 20, 30_000, 2, true},
		{4 << 20, 30_000, 9, true}, // 140 s need three resignations of each voter
		{4 << 20, 3_000, 18, true}, // outlasts any suspicion; the timeout grows for six resignations of each voter
	} {
		t.Run(fmt.Sprint(tc), func(t *testing.T) {
			if tc.bytes > 1<<20 && testing.Short() {
				t.Skip("copying the entry takes seconds under the race detector")
			}
			if tc.elections > 9 {
				longtest.Skip(t)
			}
			bubble(t, func(t *testing.T) {
				c := newCluster(t, 1, 3, 1)
				c.config = func(cfg *raftlog.Config) { cfg.Sender = slowLinks(cfg.Sender, tc.rate, tc.fastProbes) }
				defer c.stopAll()
				c.startAll()
				c.mustPropose(1, "first")

				began := time.Now()
				before := c.total(electionsWon)
				entry := strings.Repeat("x", tc.bytes)
				c.within(time.Hour, "the entry commits", func() bool {
					require.LessOrEqual(t, int(c.total(electionsWon)-before), tc.elections)
					return c.ledBy(c.nodes)() && c.leader(1).propose(1, entry).Err == nil
				})
				t.Logf("%v and %d elections", time.Since(began), c.total(electionsWon)-before)
			})
		})
	}
}
