package raftlog_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/transport"
)

// wikiCluster runs the nodes of Example_snapshot on simulated disks, in virtual time.
type wikiCluster struct {
	t       *testing.T
	ctx     context.Context
	network *transport.Network
	disks   map[raftlog.NodeID]*simfs.FS
	running []*wikiNode
	titles  []string // of the acknowledged pages
}

func withWikiCluster(t *testing.T, seed uint64, f func(*wikiCluster)) {
	bubble(t, func(t *testing.T) {
		ctx, cancel := withTimeout(time.Minute)
		defer cancel()
		c := &wikiCluster{
			t:       t,
			ctx:     ctx,
			network: transport.NewNetwork(1, nil),
			disks:   map[raftlog.NodeID]*simfs.FS{},
		}
		defer func() {
			for _, n := range c.running {
				n.host.Abort()
				n.stop()
			}
		}()

		for id := raftlog.NodeID(1); id <= 4; id++ {
			c.disks[id] = simfs.New(seed*10 + uint64(id))
			require.NoError(t, c.start(id))
		}
		c.write(c.running, 1)
		f(c)
	})
}

func (c *wikiCluster) start(id raftlog.NodeID) error {
	n := &wikiNode{
		id:  id,
		fs:  c.disks[id],
		dir: "/",
		net: c.network.Transport(id.String()),
		log: log.New(io.Discard, "", 0),
	}
	err := n.start()
	if err == nil {
		c.running = append(c.running, n)
	}
	return err
}

func (c *wikiCluster) kill(n *wikiNode, how simfs.Survival) {
	c.disks[n.id] = c.disks[n.id].Crash(how)
	n.host.Abort()
	n.stop()
	c.running = c.others(n)
}

func (c *wikiCluster) node(id raftlog.NodeID) *wikiNode {
	return c.running[slices.IndexFunc(c.running, func(n *wikiNode) bool { return n.id == id })]
}

func (c *wikiCluster) others(n *wikiNode) []*wikiNode {
	return slices.DeleteFunc(slices.Clone(c.running), func(other *wikiNode) bool { return other == n })
}

func (n *wikiNode) group() *raftlog.Group { return n.wiki.Load().group.Load() }

func (c *wikiCluster) leader(among []*wikiNode) (leader *wikiNode) {
	require.NoError(c.t, withLeader(c.ctx, among, func(g *raftlog.Group) error {
		leader = c.node(raftlog.NodeID(g.Replica()))
		return nil
	}))
	return leader
}

func (c *wikiCluster) write(through []*wikiNode, pages int) {
	for range pages {
		title := fmt.Sprintf("page %03d", len(c.titles))
		require.NoError(c.t, writePage(c.ctx, through, title))
		c.titles = append(c.titles, title)
	}
}

// requireCurrent checks that n follows the log, and has the acknowledged pages and no others.
func (c *wikiCluster) requireCurrent(n *wikiNode) {
	c.write(c.running, 1)
	_, err := n.countPages(c.ctx)
	require.NoError(c.t, err)

	w := n.wiki.Load()
	w.mu.Lock()
	defer w.mu.Unlock()
	require.Equal(c.t, c.titles, slices.Sorted(maps.Keys(w.state.Pages)))
}

func (c *wikiCluster) isolate(n *wikiNode) {
	for _, other := range c.others(n) {
		c.network.Cut(n.id.String(), other.id.String())
		c.network.Cut(other.id.String(), n.id.String())
	}
}

// lateLearner returns a disconnected learner that was added after the others trimmed their logs.
func (c *wikiCluster) lateLearner() *wikiNode {
	late := c.node(4)
	c.isolate(late)
	c.write(c.running, 20)

	change := raftlog.Change{ID: raftlog.ChangeID{1}, Learners: []raftlog.ReplicaID{4}}
	require.NoError(c.t, withLeader(c.ctx, c.running, func(g *raftlog.Group) error { return g.ChangeMembers(c.ctx, change) }))
	return late
}

// deposedLeader returns a disconnected replica whose uncommitted entries reach beyond the end of
// the others' logs, which are trimmed.
func (c *wikiCluster) deposedLeader() *wikiNode {
	old := c.leader(c.running)
	c.isolate(old)
	for range 40 {
		old.group().Propose([]byte("never committed=text"), func(raftlog.Proposal) {})
	}

	c.write(c.others(old), 20)
	require.Greater(c.t, old.group().Status().Durable, c.leader(c.others(old)).group().Status().Last)
	return old
}

// snapshotFor returns the snapshot that the leader would send to n.
func (c *wikiCluster) snapshotFor(n *wikiNode) *wikiSnapshot {
	response, err := c.leader(c.others(n)).HandleCall(c.ctx, transport.Peer{}, "snapshot", nil)
	require.NoError(c.t, err)

	var s wikiSnapshot
	require.NoError(c.t, json.Unmarshal(response, &s))
	return &s
}

// killAtEachStep runs a story once for each disk operation that its victim performs during work.
// It kills the victim before that operation, starts it again, and checks that it catches up. It
// returns the states in which the kills left the victim's files and log.
func killAtEachStep(t *testing.T, story func(*wikiCluster) (victim *wikiNode, work func())) map[string]bool {
	survivals := []simfs.Survival{simfs.Random}
	if longtest.Enabled() {
		survivals = append(survivals, simfs.Strict, simfs.Kill)
	}

	states := map[string]bool{}
	for _, how := range survivals {
		for step, killed := int64(1), true; killed && !t.Failed(); step++ {
			withWikiCluster(t, uint64(step), func(c *wikiCluster) {
				victim, work := story(c)
				disk := c.disks[victim.id]
				fatal := disk.Ops() + step
				disk.SetHook(simfs.CrashAt(fatal))
				work()
				killed = disk.Ops() >= fatal
				if !killed {
					c.t.Logf("%d steps", step-1)
				}

				c.kill(victim, how)
				_, err := c.disks[victim.id].Stat("/" + incomingFile)
				incoming := err == nil

				require.NoError(c.t, c.start(victim.id), "step %d", step)
				victim = c.node(victim.id)
				reset := victim.host.Replicas()[0].Log.Reset != 0
				states[fmt.Sprintf("incoming %v, reset %v", incoming, reset)] = true
				c.requireCurrent(victim)
			})
		}
	}
	return states
}

func TestSnapshotExampleSurvivesAKillWhileInstalling(t *testing.T) {
	longtest.SkipSlow(t)
	for name, behind := range map[string]func(*wikiCluster) *wikiNode{
		"late learner":   (*wikiCluster).lateLearner,
		"deposed leader": (*wikiCluster).deposedLeader,
	} {
		t.Run(name, func(t *testing.T) {
			states := killAtEachStep(t, func(c *wikiCluster) (*wikiNode, func()) {
				return behind(c), func() {
					c.network.HealAll()
					virtual.Sleep(time.Second)
				}
			})

			require.Equal(t, map[string]bool{
				"incoming false, reset false": true, // before step 1
				"incoming true, reset false":  true, // before step 2
				"incoming true, reset true":   true, // before step 3
				"incoming false, reset true":  true,
			}, states)
		})
	}
}

func TestSnapshotExampleSurvivesAKillWhileTrimming(t *testing.T) {
	longtest.SkipSlow(t)
	trimmed := map[bool]bool{}
	killAtEachStep(t, func(c *wikiCluster) (*wikiNode, func()) {
		// Stop one entry before the second save, which is the first that has enough to trim.
		victim := c.leader(c.running)
		for victim.group().Status().Applied < 2*saveEvery-1 {
			c.write(c.running, 1)
		}
		require.EqualValues(c.t, 1, victim.group().Log().Position().StartIndex)

		return victim, func() {
			c.write(c.running, 1)
			for range 2 { // trimmed files are deleted after two checkpoints
				victim.host.CutJournal()
				virtual.Sleep(tick)
			}
			trimmed[victim.group().Log().Position().StartIndex > 1] = true
		}
	})
	require.Len(t, trimmed, 2, "some kills come before the trim, and some after it")
}

func TestSnapshotExampleIgnoresASnapshotThatItDoesNotNeed(t *testing.T) {
	withWikiCluster(t, 1, func(c *wikiCluster) {
		leader := c.leader(c.running)
		follower := c.others(leader)[0]
		c.requireCurrent(follower)

		require.NoError(c.t, follower.installSnapshot(c.ctx, leader.id))
		require.Zero(c.t, follower.host.Replicas()[0].Log.Reset)
		c.requireCurrent(follower)
	})
}

// A program makes a snapshot its state before it calls ResetGroup, and is killed in between.
func TestSnapshotWithoutResetNamesTheRemedy(t *testing.T) {
	skipReset := func(c *wikiCluster, n *wikiNode) *wikiSnapshot {
		s := c.snapshotFor(n)
		require.NoError(c.t, n.write(stateFile, s))
		c.kill(n, simfs.Strict)
		return s
	}

	t.Run("the log is shorter", func(t *testing.T) {
		withWikiCluster(t, 1, func(c *wikiCluster) {
			s := skipReset(c, c.lateLearner())

			err := c.start(4)
			require.ErrorAs(c.t, err, new(*raftlog.StateError))
			require.ErrorContains(c.t, err, fmt.Sprintf("state machine is at index %d, but the log ends at 1", s.Index))
			require.ErrorContains(c.t, err, "Host.ResetGroup")

			// The remedy works on a replica that is not open.
			stopped := &node{id: 4, disk: c.disks[4]}
			stopped.store, err = storage.Open(storage.Config{FS: stopped.disk, Dir: "/raft", Name: "n4", Cluster: "hello"})
			require.NoError(c.t, err)
			stopped.host, err = raftlog.Open(raftlog.Config{Node: 4, Store: stopped.store, Sender: noNetwork{}})
			require.NoError(c.t, err)
			begin := raftlog.Begin{Reset: 7, Index: s.Index, Term: s.Term, Conf: s.Conf}
			require.NoError(c.t, stopped.host.ResetGroup(c.ctx, 4, begin, s.SenderTerm))
			stopped.host.Abort()
			require.NoError(c.t, stopped.store.Close())

			c.network.HealAll()
			require.NoError(c.t, c.start(4))
			c.requireCurrent(c.node(4))
		})
	})

	t.Run("the log has other entries", func(t *testing.T) {
		withWikiCluster(t, 1, func(c *wikiCluster) {
			old := c.deposedLeader()
			skipReset(c, old)
			c.write(c.running, 1)

			// Nothing local shows the mistake, so the replica opens. The leader's entries show it.
			require.NoError(c.t, c.start(old.id))
			old = c.node(old.id)
			c.network.HealAll()
			failed := func() bool { return old.group().Status().Failed != nil }
			require.True(c.t, virtual.Until(10*time.Second, tick, failed), "it is stuck in silence: %+v", old.group().Status())
			require.ErrorContains(c.t, old.group().Status().Failed, "Host.ResetGroup")

			require.NoError(c.t, old.installSnapshot(c.ctx, c.leader(c.others(old)).id))
			c.requireCurrent(old)
		})
	})
}
