package topic_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// session is a long-lived reader with checks of its guarantees.
type session struct {
	r     *topic.Reader
	bytes int
	next  int64
	seen  int64 // the highest watermark
	wrong []string
}

// look checks that the high watermark has not decreased.
func (s *session) look() {
	hw := int64(s.r.HighWatermark())
	if hw < s.seen {
		s.wrong = append(s.wrong, fmt.Sprintf("the watermark fell from %d to %d", s.seen, hw))
	}
	s.seen = max(s.seen, hw)
}

// fetch reads the available records.
func (s *session) fetch(t *testing.T) {
	v, err := s.r.Fetch(t.Context(), s.bytes)
	if err != nil {
		s.wrong = append(s.wrong, err.Error())
		return
	}
	for v.Next() {
		if at := int64(v.Offset()); at != s.next {
			s.wrong = append(s.wrong, fmt.Sprintf("offset %d after %d", at, s.next-1))
		}
		s.next = int64(v.Offset()) + 1
	}
	s.look()
	if s.next > s.seen {
		s.wrong = append(s.wrong, fmt.Sprintf("offset %d was read above the watermark %d", s.next-1, s.seen))
	}
}

// Readers continue while a new replica slowly catches up, becomes a voter and then leads. One
// reads on the old leader's node and two on the new one. No watermark decreases, and each
// record arrives once, in order.
//
// Property: P3, P6
func TestSessionsWhileALearnerTakesOver(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.StartForMoves(t, 4, 1, func(cfg *topic.Config) {
			cfg.FillBytesPerSecond = 1 << 20
			cfg.CallTimeout, cfg.FetchWait = time.Second, 200*time.Millisecond
		})
		top, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{})
		require.NoError(t, err)
		leader, to := c.Leader("orders", 0), c.Off("orders", 0)
		load := c.Node(2).ProduceEvery(t, 10*time.Millisecond, "orders", 0, 4000)
		rig.Pass(10 * time.Second)
		var sessions []*session
		for _, through := range []struct {
			id    raftlog.NodeID
			start topic.Start
			bytes int // the last reader lags
		}{{leader.ID, topic.FromEnd(), 64 << 10}, {to, topic.FromEnd(), 64 << 10}, {to, topic.FromStart(), 1}} {
			r, err := c.Node(through.id).Topics.NewReader(t.Context(), rig.At("orders", 0), through.start)
			require.NoError(t, err)
			defer r.Close()
			s := &session{r: r, bytes: through.bytes, next: int64(r.Offset())}
			s.look()
			require.Greater(t, s.seen, int64(500))
			sessions = append(sessions, s)
		}
		roles := map[raftlog.Role]int64{} // the reader's progress during each role of the new replica
		read := func() {
			t.Helper()
			before := sessions[1].next
			for _, s := range sessions {
				s.fetch(t)
				require.Empty(t, s.wrong)
			}
			role := raftlog.Role(0)
			if g := c.Node(to).Group(top.Incarnation, 0); g != nil {
				role = g.Status().Role
			}
			roles[role] += sessions[1].next - before
		}
		require.NoError(t, c.Node(3).Topics.MoveReplica(t.Context(), rig.At("orders", 0), leader.ID, to))
		for begun := time.Now(); c.Partition("orders", 0).Target != nil; read() {
			require.Less(t, time.Since(begun), 3*time.Minute)
		}
		require.NotContains(t, c.On("orders", 0), leader.ID, "it leads no more")
		require.Positive(t, roles[raftlog.RoleObserver], "%v", roles)
		require.Positive(t, roles[raftlog.RoleFollower]+roles[raftlog.RoleLeaderActive], "%v", roles)
		c.MakeLeader(top, to)
		for range 20 {
			read()
		}
		require.Positive(t, roles[raftlog.RoleLeaderActive], "%v", roles)
		want := load.End(t)
		for _, s := range sessions {
			for int(s.next) < len(want) {
				s.fetch(t)
				require.Empty(t, s.wrong)
			}
		}
		require.True(t, slices.Contains(c.On("orders", 0), to))
	})
}
