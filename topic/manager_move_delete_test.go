package topic_test

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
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
	for i, m := range movePoints() {
		for k, down := range []string{"nobody", "the new one", "the old one"} {
			if k != i%3 && !*allLives || testing.Short() && i%3 != 0 {
				continue
			}
			t.Run(fmt.Sprintf("%v, %d bytes, %s is down", m.phase, m.bytes, down), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { deleteAt(t, m, down) })
			})
		}
	}
}

func deleteAt(t *testing.T, m movePoint, down string) {
	reached := make(chan struct{})
	reach := sync.OnceFunc(func() { close(reached) })
	filling := make(chan struct{})
	fills := sync.OnceFunc(func() { close(filling) })
	c := newMoves(t, 4, 1, func(cfg *topic.Config) {
		cfg.FillBytesPerSecond = 1 << 20
		cfg.OnMove = func(p topic.MoveProgress) {
			if p.Phase == m.phase {
				reach()
			}
		}
	})
	old, err := c.node(1).topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{})
	require.NoError(t, err)
	p := producer(t, c.node(2), topic.ProducerConfig{})
	for i := range 400 {
		_, err := p.Produce(t.Context(), "orders", record(fmt.Sprintf("old %d %s", i, strings.Repeat("x", 4000))))
		require.NoError(t, err)
	}
	var came int64
	c.onFlow(func(_, _ raftlog.NodeID, b []byte) error {
		c.mu.Lock()
		defer c.mu.Unlock()
		if came += int64(len(b)); m.bytes > 0 && came >= m.bytes {
			reach()
		}
		if came >= 700_000 {
			fills()
		}
		return nil
	})
	from, to := c.on("orders", 0)[1], c.off("orders", 0)
	require.NoError(t, c.node(2).topics.MoveReplica(t.Context(), at("orders", 0), from, to))
	cancelled := m.phase == topic.MoveCancelled
	if cancelled {
		<-filling
		c.depart(to, metastore.Drains)
	}
	<-reached
	added := c.partition("orders", 0)
	victim := map[string]raftlog.NodeID{"the new one": to, "the old one": from}[down]
	if victim != 0 {
		c.crash(victim, simfs.Strict)
	}
	require.NoError(t, c.running()[0].topics.DeleteTopic(t.Context(), "orders"))
	made := c.create("orders", 1)
	require.NotEqual(t, old.Incarnation, made.Incarnation)
	at0, err := producer(t, c.running()[1], topic.ProducerConfig{}).Produce(t.Context(), "orders", record("new"))
	require.NoError(t, err)
	require.Zero(t, at0[0].Offset)
	c.startAll()
	require.Empty(t, c.node(1).meta.Moves())

	// No node holds, serves or sends the old incarnation.
	for _, n := range c.running() {
		settle(t, "quarantined", func() bool {
			return !slices.ContainsFunc(n.dirs(), func(d string) bool { return strings.Contains(d, old.Incarnation.String()) })
		})
		require.Nil(t, n.topics.OpenGroup(old.Incarnation, 0))
		for _, a := range append(added.Replicas, targetOf(added)...) {
			require.Error(t, n.fillRefused(old.Partitions[0].Group, old.Incarnation, a), "%v fills %v", n.id, a)
			require.Error(t, n.fillRefused(made.Partitions[0].Group, made.Incarnation, a), "%v fills %v", n.id, a)
		}
		require.Equal(t, []string{"new"}, n.dump("orders", 0))
	}
	// The new incarnation moves normally.
	if cancelled {
		c.depart(to, metastore.Stays)
	}
	to = c.off("orders", 0)
	require.NoError(t, c.node(2).topics.MoveReplica(t.Context(), at("orders", 0), c.on("orders", 0)[1], to))
	c.moved("orders", 0)
	c.awaitConf(t, made, 0)
	requireOn(t, c.node(to), made, 0, map[storage.Offset]string{0: "new"})
}

func targetOf(p metastore.Partition) (all []metastore.Assignment) {
	if p.Target != nil {
		all = append(all, p.Target.Add)
	}
	return all
}

// fillRefused requests a log copy from n on behalf of a replica.
func (n *node) fillRefused(g raftlog.GroupID, i raftlog.Incarnation, a metastore.Assignment) error {
	s, err := n.cluster.node(a.Node).OpenStream(n.cluster.t.Context(), n.id, "topic.fill")
	if err != nil {
		return err
	}
	defer s.Close()
	if _, err := s.Write(topic.EncodeFill(i, 0, g, a.Replica)); err != nil {
		return err
	}
	return topic.RefusedFill(s)
}
