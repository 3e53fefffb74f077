package metastore_test

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// newHashingCluster returns n nodes at version 3 that compare hashes every minute. Node 4 can
// join later.
func newHashingCluster(t *testing.T, n int, seed uint64) *cluster {
	t.Helper()
	c := newCluster(t, n, seed)
	change := c.change
	c.change = func(config *metastore.Config) {
		config.StateHashInterval = time.Minute
		if change != nil {
			change(config)
		}
	}
	for id := range c.disks {
		c.start(id)
	}
	l := c.leader()
	require.NoError(t, l.meta.SetVersion(t.Context(), 3))
	return c
}

// admit adds a node to the running cluster as a metadata learner.
func (c *cluster) admit(id raftlog.NodeID) *node {
	c.t.Helper()
	var m metastore.Member
	var err error
	for range 20 { // the leader may stop meanwhile
		m, err = c.leader().meta.Admit(c.t.Context(), metastore.Admission{Name: fmt.Sprint("node-", id), Nonce: raftlog.Nonce{byte(id)}, Addr: "joiner:1", Newest: metastore.NewestCommand})
		if err == nil {
			break
		}
		advance(time.Second)
	}
	require.NoError(c.t, err)
	require.Equal(c.t, id, m.Node)
	c.reconfigure(raftlog.Change{ID: raftlog.ChangeID{byte(id)}, Learners: []raftlog.ReplicaID{m.Replica}})
	if c.joins == nil {
		c.joins, c.replicas = map[raftlog.NodeID]bool{}, map[raftlog.NodeID]raftlog.ReplicaID{}
	}
	c.joins[id], c.replicas[id] = true, m.Replica
	c.disks[id] = simfs.New(uint64(id) * 77)
	return c.start(id)
}

// reconfigure changes the metadata group's configuration.
func (c *cluster) reconfigure(change raftlog.Change) {
	c.t.Helper()
	var err error
	for range 20 {
		if err = c.leader().meta.Group().ChangeMembers(c.t.Context(), change); err == nil {
			return
		}
		advance(time.Second)
	}
	require.NoError(c.t, err)
}

// replica returns a node's metadata replica ID.
func (c *cluster) replica(id raftlog.NodeID) raftlog.ReplicaID {
	if r := c.replicas[id]; r != 0 {
		return r
	}
	return raftlog.ReplicaID(id)
}

// lead makes a node the leader.
func (c *cluster) lead(id raftlog.NodeID) {
	c.t.Helper()
	for range 100 {
		l := c.leader()
		if l.id == id {
			return
		}
		_ = l.meta.Group().TransferLeadership(c.t.Context(), c.replica(id))
		advance(time.Second)
	}
	c.t.Fatalf("%v does not lead", id)
}

// forgeDeletion corrupts a node's state so that a live topic looks deleted.
func (n *node) forgeDeletion(topic metastore.Topic) {
	n.cluster.t.Helper()
	require.NoError(n.cluster.t, metastore.Damage(n.meta, func(_ map[string][]byte, set func(string, []byte)) {
		set(metastore.KeyOfTopic(topic.Incarnation), nil)
		set(metastore.KeyOfPartition(topic.Incarnation), nil)
		set(metastore.KeyOfName(topic.Name), nil)
		set(metastore.KeyOfTombstone(topic.Incarnation), metastore.TombstoneOf(topic.Name))
	}))
}

// awaitCaughtUp waits, with a timeout, until a node has caught up.
func (n *node) awaitCaughtUp() {
	n.cluster.t.Helper()
	select {
	case <-n.meta.CaughtUp():
	case <-time.After(3 * time.Minute):
		n.cluster.t.Fatalf("%v: %s", n.id, n.meta.CatchingUp())
	}
}

// requireStopped waits until a node has detected that its state is corrupt.
func (n *node) requireStopped() {
	n.cluster.t.Helper()
	for end := time.Now().Add(5 * time.Minute); n.meta.Failed() == nil && time.Now().Before(end); {
		advance(100 * time.Millisecond)
	}
	err := n.meta.Failed()
	require.ErrorIs(n.cluster.t, err, metastore.ErrStateDiverged)
	require.ErrorIs(n.cluster.t, err, raftlog.ErrRefused)
	require.ErrorContains(n.cluster.t, err, "move this node's directory away")
	for end := time.Now().Add(time.Minute); n.meta.GroupStatus().Failed == nil && time.Now().Before(end); {
		_ = n.cluster.leader().meta.Touch(n.cluster.t.Context())
	}
	require.Error(n.cluster.t, n.meta.GroupStatus().Failed, "its replica has left the group")
}

// requireSame checks that the nodes have the same state.
func (c *cluster) requireSame(ids ...raftlog.NodeID) {
	c.t.Helper()
	for range 100 {
		var states []map[string][]byte
		same := true
		var first raftlog.Index
		for i, id := range ids {
			require.NoError(c.t, c.node(id).meta.Failed(), "%v", id)
			require.NoError(c.t, c.node(id).meta.Barrier(c.t.Context()), "%v", id)
			state, at, err := metastore.Dump(c.node(id).meta)
			require.NoError(c.t, err)
			states = append(states, state)
			if i == 0 {
				first = at
			}
			same = same && at == first
		}
		if !same { // an entry was applied in between
			continue
		}
		for i := range states {
			require.Equal(c.t, states[0], states[i], "%v and %v", ids[0], ids[i])
		}
		return
	}
	c.t.Fatal("they never were at one index")
}

// A corrupt follower, leader or learner stops permanently, and the others continue. It cannot
// restart, but can rejoin with a new disk.
//
// Property: X5
func TestACorruptReplicaStops(t *testing.T) {
	longtest.SkipSlow(t)
	for _, bad := range []raftlog.NodeID{1, 2, 4} { // a follower, the leader, a learner
		t.Run(fmt.Sprint("node-", bad), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newHashingCluster(t, 3, 11)
				c.admit(4)
				c.node(4).awaitCaughtUp()
				c.lead(2)
				topic, err := c.node(1).meta.CreateTopic(t.Context(), metastore.TopicSpec{Name: "orders"})
				require.NoError(t, err)
				c.requireSame(1, 2, 3, 4)
				advance(3 * time.Minute)
				for id := range c.disks {
					require.NoError(t, c.node(id).meta.Failed(), "no replica is corrupt")
					require.Positive(t, c.node(id).meta.StateHashStats().AgreedIndex)
				}
				damaged := c.node(bad)
				damaged.forgeDeletion(topic)
				damaged.requireStopped()
				_, err = damaged.meta.Topic("orders")
				require.ErrorIs(t, err, metastore.ErrUnavailable)
				var diverged *metastore.StateDivergedError
				require.ErrorAs(t, damaged.meta.Failed(), &diverged)
				require.NotEqual(t, diverged.Own, diverged.Agreed)
				require.NotContains(t, diverged.Who, c.replica(bad))

				var others []raftlog.NodeID
				for id := range c.disks {
					if id != bad {
						others = append(others, id)
					}
				}
				_, err = c.node(others[0]).meta.CreateTopic(t.Context(), metastore.TopicSpec{Name: "after"})
				require.NoError(t, err)
				advance(3 * time.Minute)
				c.requireSame(others...)
				got, err := c.node(others[0]).meta.Topic("orders")
				require.NoError(t, err)
				require.Equal(t, topic, got)

				c.crash(bad, simfs.Strict)
				require.ErrorIs(t, c.reopen(bad), metastore.ErrStateDiverged)
				require.ErrorIs(t, c.reopen(bad), metastore.ErrStateDiverged, "nothing was changed")
				c.admit(5) // the replacement
				c.requireSame(append(others, 5)...)
				c.reconfigure(raftlog.Change{ID: raftlog.ChangeID{6}, Remove: []raftlog.ReplicaID{c.replica(bad)}})
				advance(2 * time.Minute)
				c.requireSame(append(others, 5)...)
			})
		})
	}
}

// An empty replica requests a snapshot from a corrupt leader. The leader gets no agreement,
// sends nothing and stops. The next leader sends the correct state.
//
// Property: X5
func TestACorruptLeaderSendsNoSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newHashingCluster(t, 3, 12)
		topic, err := c.node(1).meta.CreateTopic(t.Context(), metastore.TopicSpec{Name: "orders"})
		require.NoError(t, err)
		c.fill(1, 8)
		c.lead(2)
		c.node(2).forgeDeletion(topic)
		var mu sync.Mutex
		sent := map[raftlog.NodeID]int{}
		c.streams = func(to raftlog.NodeID, s *stream) *stream {
			return s.through(func(b []byte) (int, error) {
				mu.Lock()
				defer mu.Unlock()
				sent[to] += len(b)
				return s.PipeWriter.Write(b)
			})
		}
		begun := time.Now()
		c.admit(4)
		c.requireSame(1, 3, 4)
		require.Less(t, time.Since(begun), 30*time.Second, "the request triggered a round")
		require.ErrorIs(t, c.node(2).meta.Failed(), metastore.ErrStateDiverged)
		got, err := c.node(4).meta.Topic("orders")
		require.NoError(t, err)
		require.Equal(t, topic, got)
		mu.Lock()
		defer mu.Unlock()
		require.Less(t, sent[2], 1<<10, "refusals")
	})
}

// If two or four voters are evenly split, no replica stops, the leader reports the split, and
// no snapshot is sent.
//
// Property: X5
func TestNoReplicaStopsWithoutAMajority(t *testing.T) {
	longtest.SkipSlow(t)
	for _, n := range []int{2, 4} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var mu sync.Mutex
				var splits []metastore.StateSplit
				c := newCluster(t, n, 13)
				c.change = func(config *metastore.Config) {
					config.StateHashInterval = time.Minute
					config.OnStateSplit = func(s metastore.StateSplit) {
						mu.Lock()
						defer mu.Unlock()
						splits = append(splits, s)
					}
				}
				for id := range c.disks {
					c.start(id)
				}
				require.NoError(t, c.leader().meta.SetVersion(t.Context(), 3))
				topic, err := c.node(1).meta.CreateTopic(t.Context(), metastore.TopicSpec{Name: "orders"})
				require.NoError(t, err)
				for id := 1; id <= n/2; id++ {
					require.NoError(t, c.node(raftlog.NodeID(id)).meta.Barrier(t.Context()))
					c.node(raftlog.NodeID(id)).forgeDeletion(topic)
				}
				joiner := c.admit(raftlog.NodeID(n + 1))
				advance(5 * time.Minute)
				for id := range c.disks {
					require.NoError(t, c.node(id).meta.Failed())
					require.Zero(t, c.node(id).meta.StateHashStats().AgreedIndex)
				}
				require.False(t, joiner.meta.AppliedCaughtUp(), "it received no snapshot")
				require.Zero(t, joiner.meta.ClusterVersion())
				mu.Lock()
				require.GreaterOrEqual(t, len(splits), 4)
				for id := 1; id <= n; id++ {
					require.Contains(t, splits[0].Said, fmt.Sprintf("node-%d has ", id))
				}
				mu.Unlock()
				require.Positive(t, c.leader().meta.StateHashStats().Rounds[metastore.StateHashSplit])
				require.NoError(t, c.leader().meta.Touch(t.Context()), "they keep working")

				// Stand in for the operator, who would replace the corrupt disks.
				state, _, err := metastore.Dump(c.node(raftlog.NodeID(n)).meta)
				require.NoError(t, err)
				for id := 1; id <= n/2; id++ {
					require.NoError(t, metastore.Damage(c.node(raftlog.NodeID(id)).meta, func(was map[string][]byte, set func(string, []byte)) {
						for key := range was {
							if _, ok := state[key]; !ok {
								set(key, nil)
							}
						}
						for key, value := range state {
							if key != "a" { // each has its own applied index
								set(key, value)
							}
						}
					}))
				}
				joiner.awaitCaughtUp()
				var all []raftlog.NodeID
				for id := range c.disks {
					all = append(all, id)
				}
				c.requireSame(all...)
			})
		})
	}
}

// reopen is like start, but returns the error.
func (c *cluster) reopen(id raftlog.NodeID) error {
	c.t.Helper()
	n, err := c.tryStart(id)
	if err != nil {
		n.host.Abort()
		require.NoError(c.t, n.store.Close())
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes[id] = n
	return nil
}

// A leader with a corrupt, lower cluster version does not send an unverified snapshot.
//
// Property: X5
func TestACorruptVersionSendsNoSnapshot(t *testing.T) {
	for name, damage := range map[string]func(was map[string][]byte, set func(string, []byte)){
		"version": func(was map[string][]byte, set func(string, []byte)) {
			set(metastore.KeyOfCluster, metastore.ClusterAt(was[metastore.KeyOfCluster], 2))
		},
		"newest command": func(_ map[string][]byte, set func(string, []byte)) {
			set(metastore.KeyOfFormat, metastore.FormatAt(metastore.NewestOf(2)))
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newHashingCluster(t, 3, 14)
				advance(2 * time.Minute) // a version 3 command has been applied
				c.lead(2)
				c.requireSame(1, 2, 3)
				require.NoError(t, metastore.Damage(c.node(2).meta, damage))
				c.fill(1, 3)
				c.admit(4)
				c.requireSame(1, 3, 4)
				c.node(2).requireStopped()
			})
		})
	}
}

// A leader whose state lacks a voter, has the wrong epoch or lists only itself gets no
// agreement, sends nothing and resigns. The next leader detects it. The same corruption is
// detected on a follower.
//
// Property: X5
func TestALeaderWithWrongVotersIsDetected(t *testing.T) {
	for name, damage := range map[string]func(was map[string][]byte, set func(string, []byte)){
		"member":      func(_ map[string][]byte, set func(string, []byte)) { set(metastore.KeyOfMember(3), nil) },
		"only itself": func(was map[string][]byte, set func(string, []byte)) { set("a", metastore.AppliedBy(was["a"], 2)) },
		"other voters": func(was map[string][]byte, set func(string, []byte)) {
			set("a", metastore.AppliedBy(was["a"], 2, 7, 8))
		},
		"epoch": func(was map[string][]byte, set func(string, []byte)) {
			set(metastore.KeyOfCluster, metastore.ClusterOf(was[metastore.KeyOfCluster], 1))
		},
	} {
		for _, leads := range []bool{true, false} {
			t.Run(fmt.Sprint(name, leads), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newHashingCluster(t, 3, 18)
					c.fill(1, 3)
					c.lead(2)
					c.requireSame(1, 2, 3)
					require.NoError(t, metastore.Damage(c.node(2).meta, damage))
					if !leads {
						c.lead(1)
					}
					_ = c.node(1).meta.SetSetting(t.Context(), "after", "value")
					c.node(2).requireStopped()
					c.admit(4)
					c.requireSame(1, 3, 4)
				})
			})
		}
	}
}

// Below version 3, the log has no hash commands and snapshots are not verified.
func TestNothingIsHashedBeforeItsVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 15)
		c.change = func(config *metastore.Config) {
			config.StateHashInterval = time.Minute
			config.Newest = metastore.NewestOf(2)
		}
		for id := range c.disks {
			c.start(id)
		}
		require.NoError(t, c.leader().meta.SetVersion(t.Context(), 2))
		c.fill(1, 3)
		advance(10 * time.Minute)
		c.admit(4)
		c.requireSame(1, 2, 3, 4)
		for id := range c.disks {
			require.LessOrEqual(t, c.node(id).meta.NewestApplied(), metastore.NewestOf(2))
			for _, n := range c.node(id).meta.StateHashStats().Rounds {
				require.Zero(t, n)
			}
		}
	})
}

// Another node with the same agreed state can resume a transfer.
//
// Property: R24, X5
func TestSnapshotResumesFromAnotherNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newHashingCluster(t, 3, 16)
		c.fill(1, 20)
		c.lead(2)
		var mu sync.Mutex
		sent := map[raftlog.NodeID]int{}
		c.streams = func(to raftlog.NodeID, s *stream) *stream {
			return s.through(func(b []byte) (int, error) {
				mu.Lock()
				sent[to] += len(b)
				cut := to == 2 && sent[to] > 200<<10
				mu.Unlock()
				if cut {
					c.noStreams.Store(true)
					s.Close()
					return 0, errBroken
				}
				return s.PipeWriter.Write(b)
			})
		}
		n := c.admit(4)
		for !c.noStreams.Load() {
			advance(100 * time.Millisecond)
		}
		c.crash(2, simfs.Strict)
		c.leader()
		c.noStreams.Store(false)
		n.awaitCaughtUp()
		c.requireSame(1, 3, 4)
		mu.Lock()
		defer mu.Unlock()
		require.Greater(t, sent[2], 200<<10)
		require.Less(t, sent[1]+sent[3], 20*16<<10-100<<10, "the transfer resumed")
	})
}

// The log is trimmed only up to the agreed state. A leader that cannot commit, because its only
// running peer needs a snapshot, serves the last agreed state.
//
// Property: R24, X5
func TestLogIsKeptAfterTheAgreedState(t *testing.T) {
	longtest.SkipSlow(t)
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 17)
		c.change = func(config *metastore.Config) { config.TrimLogBytes = 256 << 10 }
		for id := range c.disks {
			c.start(id)
		}
		require.NoError(t, c.leader().meta.SetVersion(t.Context(), 3))
		c.requireSame(1, 2, 3)
		for round := range 3 {
			c.crash(3, simfs.Strict)
			c.leader()
			c.fill(1, 30)
			c.fill(1, 30)
			for id := raftlog.NodeID(1); id <= 2; id++ {
				stats, st := c.node(id).meta.StateHashStats(), c.node(id).meta.GroupStatus()
				require.Greater(t, st.LogStart, raftlog.Index(1), "%v", id)
				require.GreaterOrEqual(t, stats.AgreedIndex, st.LogStart, "%v %v %+v", id, st.Role, stats)
				require.LessOrEqual(t, metastore.Held(c.node(id).meta), 7)
			}
			if round == 1 {
				c.crash(2, simfs.Kill)
				advance(time.Minute)
			}
			c.start(3)
			c.requireSame(1, 3)
			if round == 1 {
				c.start(2)
				advance(time.Minute)
			}
		}
		advance(time.Minute)
		c.requireSame(1, 2, 3)
		// Without a new agreement, the log grows up to a limit.
		c.noHashes.Store(true)
		agreed := c.node(1).meta.StateHashStats().AgreedIndex
		c.fill(1, 40)
		require.Equal(t, agreed, c.node(1).meta.StateHashStats().AgreedIndex)
		require.LessOrEqual(t, c.node(1).meta.GroupStatus().LogStart, agreed)
		c.fill(1, 60)
		require.Greater(t, c.node(1).meta.GroupStatus().LogStart, agreed)
	})
}
