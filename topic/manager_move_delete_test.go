package topic_test

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

var allLives = flag.Bool("move.lives", false, "delete a topic at each step of a move, with each node down")

// movePoint is a point in a move, identified by the reported phase or the bytes copied.
type movePoint struct {
	phase topic.MovePhase
	bytes int64
}

func movePoints() []movePoint {
	return []movePoint{
		{phase: topic.MoveStarted}, {phase: topic.MoveFills}, {bytes: 1}, {bytes: 700_000}, {bytes: 1_400_000},
		{phase: topic.MoveSwaps}, {phase: topic.MoveFinished}, {phase: topic.MoveCancelled},
	}
}

// A topic is deleted and recreated at each step of a move, also with the source or destination
// down. Nothing of the old incarnation is served, listed or left behind, and the new one can be
// written, read and moved.
//
// Property: M4, I8
func TestATopicIsDeletedWhileAReplicaMoves(t *testing.T) {
	longtest.SkipSlow(t)
	for i, m := range movePoints() {
		for k, down := range []string{"nobody", "the new one", "the old one"} {
			if k != i%3 && !*allLives || testing.Short() && i%3 != 0 {
				continue
			}
			t.Run(fmt.Sprintf("%v, %d bytes, %s is down", m.phase, m.bytes, down), func(t *testing.T) {
				virtual.Test(t, func(t *testing.T) { deleteAt(t, m, down) })
			})
		}
	}
}

func deleteAt(t *testing.T, m movePoint, down string) {
	reached := make(chan struct{})
	reach := sync.OnceFunc(func() { close(reached) })
	filling := make(chan struct{})
	fills := sync.OnceFunc(func() { close(filling) })
	c := rig.StartForMoves(t, 4, 1, func(cfg *topic.Config) {
		cfg.FillBytesPerSecond = 1 << 20
		cfg.OnMove = func(p topic.MoveProgress) {
			if p.Phase == m.phase {
				reach()
			}
		}
	})
	old, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{})
	require.NoError(t, err)
	p := rig.NewProducer(t, c.Node(2), topic.ProducerConfig{})
	for i := range 400 {
		_, err := p.Produce(t.Context(), "orders", rig.Record(fmt.Sprintf("old %d %s", i, strings.Repeat("x", 4000))))
		require.NoError(t, err)
	}
	var came int64
	var mu sync.Mutex
	c.OnFlow(func(_, _ raftlog.NodeID, b []byte) error {
		mu.Lock()
		defer mu.Unlock()
		came += int64(len(b))
		if m.bytes > 0 && came >= m.bytes {
			reach()
		}
		if came >= 700_000 {
			fills()
		}
		return nil
	})
	from, to := c.On("orders", 0)[1], c.Off("orders", 0)
	require.NoError(t, c.Node(2).Topics.MoveReplica(t.Context(), rig.At("orders", 0), from, to))
	cancelled := m.phase == topic.MoveCancelled
	if cancelled {
		<-filling
		c.Depart(to, metastore.Drains)
	}
	<-reached
	added := c.Partition("orders", 0)
	victim := map[string]raftlog.NodeID{"the new one": to, "the old one": from}[down]
	if victim != 0 {
		c.Crash(victim, simfs.Strict)
	}
	require.NoError(t, c.Running()[0].Topics.DeleteTopic(t.Context(), "orders"))
	made := c.Create("orders", 1)
	require.NotEqual(t, old.Incarnation, made.Incarnation)
	at0, err := rig.NewProducer(t, c.Running()[1], topic.ProducerConfig{}).Produce(t.Context(), "orders", rig.Record("new"))
	require.NoError(t, err)
	require.Zero(t, at0[0].Offset)
	c.StartAll()
	require.Empty(t, c.Node(1).Meta.Moves())

	// No node holds, serves or sends the old incarnation.
	for _, n := range c.Running() {
		rig.Settle(t, "quarantined", func() bool {
			return !slices.ContainsFunc(dirsOf(n), func(d string) bool { return strings.Contains(d, old.Incarnation.String()) })
		})
		require.Nil(t, n.Group(old.Incarnation, 0))
		for _, a := range append(added.Replicas, targetOf(added)...) {
			require.Error(t, fillRefused(n, old.Partitions[0].Group, old.Incarnation, a), "%v fills %v", n.ID, a)
			require.Error(t, fillRefused(n, made.Partitions[0].Group, made.Incarnation, a), "%v fills %v", n.ID, a)
		}
		require.Equal(t, []string{"new"}, n.Dump("orders", 0))
	}
	// The new incarnation moves normally.
	if cancelled {
		c.Depart(to, metastore.Stays)
	}
	to = c.Off("orders", 0)
	require.NoError(t, c.Node(2).Topics.MoveReplica(t.Context(), rig.At("orders", 0), c.On("orders", 0)[1], to))
	c.Moved("orders", 0)
	c.AwaitConf(t, made, 0)
	rig.RequireOn(t, c.Node(to), made, 0, map[storage.Offset]string{0: "new"})
}

func targetOf(p metastore.Partition) (all []metastore.Assignment) {
	if p.Target != nil {
		all = append(all, p.Target.Add)
	}
	return all
}

// fillRefused requests a log copy from n on behalf of a replica.
func fillRefused(n *rig.Node, g raftlog.GroupID, i raftlog.Incarnation, a metastore.Assignment) error {
	s, err := n.Cluster.Node(a.Node).OpenStream(n.Cluster.T.Context(), n.ID, "topic.fill")
	if err != nil {
		return err
	}
	defer s.Close()
	if _, err := s.Write(topic.EncodeFill(i, 0, g, a.Replica)); err != nil {
		return err
	}
	return topic.RefusedFill(s)
}
