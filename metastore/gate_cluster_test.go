package metastore_test

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// frameFilter sits between a restarted node and the others, and holds back frames until the
// test releases them.
type frameFilter struct {
	mu      sync.Mutex
	reads   bool // ReadIndex requests reach the leader
	entries bool // entries pass freely
	held    [][]byte
	from    []raftlog.NodeID
}

// arrives reports whether to deliver a frame to or from node 3.
func (s *frameFilter) arrives(to *node, from raftlog.NodeID, class uint8, frame []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.entries || to.id != 3 && from != 3:
		return true
	case class == raftlog.ClassControl && to.id == 3:
		return true // heartbeats and ReadIndex responses
	case class == raftlog.ClassControl:
		return s.reads
	case to.id == 3: // entries
		s.held, s.from = append(s.held, slices.Clone(frame)), append(s.from, from)
		return false
	}
	return true // node 3's append responses
}

// release delivers the oldest held frame and reports whether there was one.
func (s *frameFilter) release(n *node) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.held) == 0 {
		return false
	}
	n.host.HandleFrame(s.from[0], s.held[0])
	s.held, s.from = s.held[1:], s.from[1:]
	return true
}

func (s *frameFilter) set(change func(s *frameFilter)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(s)
}

// This test steps a restarted node through real raft. First only heartbeats arrive, whose
// commit index is capped at the node's match index. Then ReadIndex succeeds. Then entries
// arrive one message at a time, with applied equal to commit after each. Assignments must stay
// unavailable until the last one is applied.
//
// Property: C1, C2, C3
func TestTheGateAtEachStepOfARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 5)
		c.options = func(o *raftlog.Config) { o.MaxMessageBytes, o.MaxInflightBytes = 1<<10, 1<<10 }
		s := &frameFilter{entries: true}
		c.arrives = s.arrives
		for id := range raftlog.NodeID(3) {
			c.start(id + 1)
		}
		lead := c.node(1)
		_, err := lead.meta.CreateTopic(t.Context(), metastore.TopicSpec{Name: "before", Config: metastore.TopicConfig{Replicas: 3}})
		require.NoError(t, err)
		<-c.node(3).meta.CaughtUp()
		advance(time.Second)
		c.crash(3, simfs.Strict)
		for i := range 30 { // four fit in one message
			name := fmt.Sprint(strings.Repeat("a", 170), i)
			_, err = lead.meta.CreateTopic(t.Context(), metastore.TopicSpec{Name: name, Config: metastore.TopicConfig{Replicas: 3}})
			require.NoError(t, err)
		}
		advance(time.Second)

		s.set(func(s *frameFilter) { s.entries = false })
		n := c.start(3)
		applied := func() raftlog.Index {
			at := n.meta.GroupStatus()
			require.Equal(t, at.Commit, at.Applied, "all that it knows to be committed is applied")
			return at.Applied
		}
		shut := func() {
			t.Helper()
			synctest.Wait()
			require.False(t, n.meta.AppliedCaughtUp())
			require.NotEmpty(t, n.meta.CatchingUp())
			_, err := n.meta.ListAssignments(3)
			require.ErrorIs(t, err, metastore.ErrUnavailable)
			_, err = n.meta.GetAssignment("before", 0)
			require.ErrorIs(t, err, metastore.ErrUnavailable)
		}
		for range 8 { // only heartbeats
			advance(time.Second)
			require.NotZero(t, n.meta.GroupStatus().Leader)
			require.NotZero(t, applied())
			shut()
		}
		old := applied()
		s.set(func(s *frameFilter) { s.reads = true })
		advance(2 * time.Second)
		shut()

		last := lead.meta.GroupStatus().Commit
		require.Greater(t, last, old+3)
		stages := 0
		for at := old; at+6 < last; { // a message at a time
			for !s.release(n) {
				advance(100 * time.Millisecond)
			}
			advance(100 * time.Millisecond)
			if at == applied() {
				continue // the leader was probing for the match index
			}
			at = applied()
			require.Less(t, at, last)
			shut()
			stages++
		}
		require.Greater(t, stages, 2)

		s.set(func(s *frameFilter) { s.entries = true })
		for s.release(n) {
		}
		<-n.meta.CaughtUp()
		all, err := n.meta.ListAssignments(3)
		require.NoError(t, err)
		require.Len(t, all, 31)
	})
}
