package topic_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// reclaimLog records the reclaim events of a cluster.
type reclaimLog struct {
	mu      sync.Mutex
	got     []topic.Reclaimed
	refused []topic.ReclaimRefusal
}

func (s *reclaimLog) config(cfg *topic.Config) {
	cfg.NoBalance, cfg.NoHandBack = true, true
	cfg.OnReclaimed = func(r topic.Reclaimed) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.got = append(s.got, r)
	}
	cfg.OnReclaimRefused = func(r topic.ReclaimRefusal) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.refused = append(s.refused, r)
	}
}

func (s *reclaimLog) events() ([]topic.Reclaimed, []topic.ReclaimRefusal) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]topic.Reclaimed{}, s.got...), append([]topic.ReclaimRefusal{}, s.refused...)
}

// startReclaiming starts a cluster that logs what it reclaims.
func startReclaiming(t *testing.T, n int, seed uint64, config func(*topic.Config)) (*rig.Cluster, *reclaimLog) {
	s := &reclaimLog{}
	c := rig.StartForMoves(t, n, seed, func(cfg *topic.Config) {
		s.config(cfg)
		if config != nil {
			config(cfg)
		}
	})
	return c, s
}

// quarantinedOn returns a node's quarantined directories and its number of detached replicas.
func quarantinedOn(n *rig.Node) (dirs []string, aside int) {
	all, err := n.Store.Quarantined()
	require.NoError(n.Cluster.T, err)
	for _, d := range all {
		dirs = append(dirs, d.Dir)
	}
	for _, st := range n.Host.Replicas() {
		if st.Status == storage.ReplicaSetAside {
			aside++
		}
	}
	return dirs, aside
}

func isClean(n *rig.Node) bool {
	dirs, aside := quarantinedOn(n)
	return len(dirs) == 0 && aside == 0
}

// A topic is deleted and recreated several times while a node is down. Every node frees the old
// incarnations after confirmation, and the last one is intact.
//
// Property: I4, I5, X1
func TestWhatWasDeletedIsReclaimed(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, checked := startReclaiming(t, 3, 61, nil)
		var lives []storage.Incarnation
		var want []string
		for life := range 3 {
			made := c.Create("orders", 2)
			lives = append(lives, made.Incarnation)
			p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
			for i := range 6 {
				value := fmt.Sprint(life, " ", i)
				_, err := p.ProduceTo(t.Context(), "orders", 0, rig.Record(value))
				require.NoError(t, err)
				if life == 2 {
					want = append(want, value)
				}
			}
			require.NoError(t, p.Close(t.Context()))
			if life == 0 {
				rig.Settle(t, "held", func() bool { return len(c.Node(3).Topics.Status()) == 2 })
				c.Crash(3, simfs.Strict)
			}
			if life < 2 {
				require.NoError(t, c.Node(1).Topics.DeleteTopic(t.Context(), "orders"))
			}
		}
		for id := raftlog.NodeID(1); id <= 2; id++ {
			rig.Settle(t, "reclaimed where it was seen", func() bool { return isClean(c.Node(id)) })
		}
		c.Start(3)

		// A node is also clean before it has set the directories aside, so wait for all five of them.
		rig.Settle(t, "reclaimed where it was missed", func() bool {
			got, _ := checked.events()
			return len(got) >= 5 && isClean(c.Node(3))
		})
		rig.Settle(t, "opened", func() bool { return len(c.Node(3).Topics.Status()) == 2 })
		require.Equal(t, want, c.Node(3).Dump("orders", 0))
		for _, n := range c.Running() {
			require.Equal(t, []string{"topics/orders@" + lives[2].String()}, dirsOf(n))
		}
		got, refused := checked.events()
		require.Empty(t, refused)
		reclaimed := map[storage.Incarnation]int{}
		for _, r := range got {
			require.Zero(t, r.Replica)
			require.Positive(t, r.Bytes)
			reclaimed[r.Incarnation]++
		}
		require.Equal(t, map[storage.Incarnation]int{lives[0]: 3, lives[1]: 2}, reclaimed)
		require.EqualValues(t, 1, c.Node(3).Topics.Stats().ReclaimedDirs)
		require.Positive(t, c.Node(3).Topics.Stats().ReclaimedBytes)
		c.Crash(3, simfs.Strict)
		c.Start(3)
		rig.Settle(t, "opened again", func() bool { return len(c.Node(3).Topics.Status()) == 2 })
		require.Equal(t, want, c.Node(3).Dump("orders", 0))
	})
}

// Nothing is removed without confirmation, and the reason is reported once. Removal resumes
// when confirmation becomes possible.
//
// Property: X2
func TestWhatIsNotConfirmedStays(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, checked := startReclaiming(t, 3, 62, nil)
		c.Create("orders", 1)
		rig.Settle(t, "held", func() bool { return len(c.Node(3).Topics.Status()) == 1 })
		c.OnCall(func(_, _ raftlog.NodeID, method string) error {
			if method == metastore.MethodConfirm {
				return errors.New("the connection broke")
			}
			return nil
		})
		require.NoError(t, c.Node(1).Topics.DeleteTopic(t.Context(), "orders"))
		rig.Pass(5 * time.Minute)
		for _, n := range c.Running() {
			dirs, aside := quarantinedOn(n)
			require.Len(t, dirs, 1)
			require.Equal(t, 1, aside)
			require.Zero(t, n.Topics.Stats().ReclaimedDirs)
		}
		got, refused := checked.events()
		require.Empty(t, got)
		require.Len(t, refused, 3, "once on each node")
		for _, r := range refused {
			require.Equal(t, metastore.ConfirmNoMajority, r.Reason)
			require.Error(t, r.Err)
		}
		// A node that is cut off has no linearizable read.
		c.OnCall(nil)
		c.Isolate(3, true)
		rig.Pass(3 * time.Minute)
		require.True(t, isClean(c.Node(1)) && isClean(c.Node(2)))
		dirs, _ := quarantinedOn(c.Node(3))
		require.Len(t, dirs, 1)
		c.Isolate(3, false)
		rig.Settle(t, "reclaimed", func() bool { return isClean(c.Node(3)) })
	})
}

// A moved replica is removed only after both its group and the metadata confirm it. A new
// replica that returns to the node meanwhile stays.
//
// Property: M5
func TestACopyThatMovedAwayIsReclaimed(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, checked := startReclaiming(t, 4, 64, nil)
		made := c.Create("orders", 1)
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
		var want []string
		for i := range 5 {
			want = append(want, fmt.Sprint(i))
			_, err := p.ProduceTo(t.Context(), "orders", 0, rig.Record(want[i]))
			require.NoError(t, err)
		}
		require.NoError(t, p.Close(t.Context()))
		before := c.Partition("orders", 0)
		from, to := before.Replicas[2].Node, c.Off("orders", 0)
		old := before.Replicas[2].Replica
		var mu sync.Mutex
		asked := map[raftlog.NodeID]bool{}
		c.OnCall(func(_, to raftlog.NodeID, method string) error {
			if strings.HasSuffix(method, ".left") {
				mu.Lock()
				defer mu.Unlock()
				asked[to] = true
				return errors.New("the connection broke")
			}
			return nil
		})
		require.NoError(t, c.Node(1).Topics.MoveReplica(t.Context(), rig.At("orders", 0), from, to))
		c.Moved("orders", 0)
		rig.Pass(2 * time.Minute)
		_, aside := quarantinedOn(c.Node(from))
		require.Equal(t, 1, aside, "its group was not heard")
		require.NotEmpty(t, replicaDir(c.Node(from), old), "its files are where they were")
		mu.Lock()
		require.Len(t, asked, 3, "each that holds it")
		mu.Unlock()
		_, refused := checked.events()
		require.Len(t, refused, 1)
		require.Equal(t, old, refused[0].Replica)
		require.Empty(t, refused[0].Reason)

		// The partition returns while the old copy still exists.
		require.NoError(t, c.Node(1).Topics.MoveReplica(t.Context(), rig.At("orders", 0), to, from))
		c.Moved("orders", 0)
		c.OnCall(nil)
		rig.Settle(t, "reclaimed", func() bool { return isClean(c.Node(from)) && isClean(c.Node(to)) })
		require.Empty(t, replicaDir(c.Node(from), old))
		again, _ := c.Partition("orders", 0).On(from)
		require.NotEmpty(t, replicaDir(c.Node(from), again))
		require.Equal(t, want, c.Node(from).Dump("orders", 0))
		got, _ := checked.events()
		require.Len(t, got, 2)
		for _, r := range got {
			require.Equal(t, made.Incarnation, r.Incarnation)
			require.NotZero(t, r.Replica)
		}
	})
}

// replicaDir returns a replica's directory under topics/, or "".
func replicaDir(n *rig.Node, id storage.ReplicaID) string {
	for _, dir := range dirsOf(n) {
		names, err := n.Cluster.Disks[n.ID].List("data/" + dir)
		require.NoError(n.Cluster.T, err)
		for _, name := range names {
			if strings.HasSuffix(name, fmt.Sprint(".", uint64(id))) {
				return name
			}
		}
	}
	return ""
}

// A replica that its group lists has not left, whatever the metadata says. Here it is only cut
// off.
//
// Property: M5
func TestAListedReplicaHasNotLeft(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, _ := startReclaiming(t, 3, 65, nil)
		made := c.Create("orders", 1)
		c.Leader("orders", 0)
		p := made.Partitions[0]
		for _, n := range c.Running() {
			for _, a := range p.Replicas {
				require.ErrorContains(t, n.Topics.HasLeft(t.Context(), made.Incarnation, 0, p.Group, a.Replica), "still lists")
			}
			require.NoError(t, n.Topics.HasLeft(t.Context(), made.Incarnation, 0, p.Group, 999))
			require.Error(t, n.Topics.HasLeft(t.Context(), made.Incarnation, 0, p.Group+1, 999), "another group")
			require.Error(t, n.Topics.HasLeft(t.Context(), made.Incarnation, 7, p.Group, 999), "no partition")
		}
		c.Isolate(1, true)
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		err := c.Node(1).Topics.HasLeft(ctx, made.Incarnation, 0, p.Group, 999)
		require.Error(t, err, "it cannot read")
		rig.OneOutcome(t, err)
	})
}

// A starting node quarantines unknown directories before it opens any replica. If the scan
// fails, it opens them after a minute anyway.
//
// Property: X4
func TestNothingIsOpenedBeforeStartupScan(t *testing.T) {
	for _, heals := range []time.Duration{30 * time.Second, 90 * time.Second} {
		virtual.Test(t, func(t *testing.T) {
			c, _ := startReclaiming(t, 3, 66, func(cfg *topic.Config) { cfg.SweepInterval = 2 * time.Minute })
			c.Create("gone", 1)
			rig.Settle(t, "held", func() bool { return len(c.Node(3).Topics.Status()) == 1 })
			c.Crash(3, simfs.Strict)
			require.NoError(t, c.Node(1).Topics.DeleteTopic(t.Context(), "gone"))
			c.Create("orders", 1)
			fs := c.Disks[3]
			require.NoError(t, fs.MkdirAll("data/topics/a-stray", 0o755))
			var mu sync.Mutex
			broken := true
			fs.SetHook(func(op simfs.Op) error {
				mu.Lock()
				defer mu.Unlock()
				if broken && op.Kind == simfs.OpRename && strings.Contains(op.Path, "a-stray") {
					return errors.New("the directory is busy")
				}
				return nil
			})
			n := c.Start(3)
			<-n.Meta.CaughtUp()
			open := func() bool { s := n.Topics.Status(); return len(s) == 1 && s[0].Role != 0 }
			rig.Pass(min(heals, 50*time.Second))
			require.False(t, open(), "creates wait")
			require.Len(t, dirsOf(n), 2)
			if heals > time.Minute {
				rig.Settle(t, "opened without", open)
				rig.Pass(heals)
				require.Len(t, dirsOf(n), 3, "the life that is gone is not looked at yet")
			}
			mu.Lock()
			broken = false
			mu.Unlock()
			if heals > time.Minute {
				rig.Pass(2 * time.Minute)
			}
			rig.Settle(t, "opened", open)
			rig.Settle(t, "the life that is gone is reclaimed", func() bool {
				dirs, _ := quarantinedOn(n) // on its way to removal
				return len(dirsOf(n)) == 1 && len(dirs) <= 1
			})
			dirs, _ := quarantinedOn(n)
			require.Equal(t, []string{"quarantine/a-stray~1"}, dirs, "the stray needs a person")
		})
	}
}

// A node whose metadata does not catch up within a minute postpones its startup scan.
//
// Property: X4
func TestLateNodePostponesStartupScan(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, _ := startReclaiming(t, 3, 67, func(cfg *topic.Config) { cfg.SweepInterval = 2 * time.Minute })
		c.Create("gone", 1)
		rig.Settle(t, "held", func() bool { return len(c.Node(3).Topics.Status()) == 1 })
		c.Crash(3, simfs.Strict)
		require.NoError(t, c.Node(1).Topics.DeleteTopic(t.Context(), "gone"))
		c.Create("orders", 1)
		c.Isolate(3, true)
		n := c.Start(3)
		rig.Pass(61 * time.Second)
		require.Len(t, dirsOf(n), 1, "nothing is known, and nothing done")
		c.Isolate(3, false)
		rig.Settle(t, "opened", func() bool { s := n.Topics.Status(); return len(s) == 1 && s[0].Role != 0 })
		rig.Pass(90 * time.Second)
		require.Len(t, dirsOf(n), 2)
		rig.Pass(2 * time.Minute)
		require.Len(t, dirsOf(n), 1)
		rig.Settle(t, "reclaimed", func() bool { return isClean(n) })
	})
}
