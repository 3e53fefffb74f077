package membership

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

// A failed attempt lists every address that it tried and the result.
//
// Property: J6, J7
func TestFailedJoinListsAddressesTried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScript()
		j := s.joiner("a", "b", "c", "d", "e")
		s.reply("a", Reply{Kind: ReplyUnconfigured, Nonce: raftlog.Nonce{1}})
		s.reply("b", Reply{Kind: ReplyNotLeader, Leader: 7, Addr: "x"})
		s.reply("x", Reply{Kind: ReplyNotLeader})
		s.answers["c"] = func() ([]byte, error) { return []byte("garbage"), nil }
		s.reply("d", Reply{Kind: ReplyOtherSettings, SegmentBytes: 4096})
		_, err := j.Once(t.Context())
		require.ErrorIs(t, err, ErrNoLeader)
		require.ErrorIs(t, err, raftlog.ErrRetry)
		var met *LeaderlessError
		require.ErrorAs(t, err, &met)
		var asked []string
		for _, tried := range met.Tried {
			asked = append(asked, tried.Addr)
		}
		require.Equal(t, []string{"a", "b", "x", "c", "d", "e"}, asked)
		for _, says := range []string{
			"a is not in a cluster", "b is not the leader and redirects to x", "x is not the leader and knows no leader",
			"c: ", "d answered other_settings", "e: ",
		} {
			require.ErrorContains(t, err, says)
		}
	})
}

// A redirect uses the leader's current address, even if the metadata has an older one.
//
// Property: J7
func TestRedirectUsesCurrentAddress(t *testing.T) {
	withCluster(t, 3, func(t *testing.T, w *testCluster) {
		w.ready()
		b := w.node("b").steward
		ask := JoinRequest{Name: "z", Nonce: raftlog.Nonce{99}, Addr: "z:1", Newest: 21}.Encode()
		require.Equal(t, Reply{Kind: ReplyNotLeader, Leader: 1, Addr: "a:1"}, w.call("b", MethodJoin, ask))
		b.cfg.Addr = func(node raftlog.NodeID) string {
			if node == 1 {
				return "moved:1"
			}
			return ""
		}
		require.Equal(t, Reply{Kind: ReplyNotLeader, Leader: 1, Addr: "moved:1"}, w.call("b", MethodJoin, ask))
		w.lead(3)
		require.Equal(t, Reply{Kind: ReplyNotLeader, Leader: 3, Addr: "c:1"}, w.call("b", MethodJoin, ask))
	})
}

// A removed node redirects to its last known members in turn, because it may be a joiner's only
// seed. A member without a leader gives no address.
//
// Property: J7
func TestRemovedNodeRedirectsToKnownMembers(t *testing.T) {
	withCluster(t, 4, func(t *testing.T, w *testCluster) {
		w.ready()
		ask := JoinRequest{Name: "z", Nonce: raftlog.Nonce{99}, Addr: "z:1", Newest: 21}.Encode()
		w.mu.Lock()
		w.members[3].Liveness.Departure = 3 // d is leaving, so it is skipped
		w.leadLocked(0)
		w.mu.Unlock()
		require.Equal(t, Reply{Kind: ReplyNotLeader}, w.call("b", MethodJoin, ask), "a member")
		b := w.node("b").steward
		b.cfg.Out = func() bool { return true }
		named := map[string]int{}
		for range 6 {
			r := w.call("b", MethodJoin, ask)
			require.Equal(t, ReplyNotLeader, r.Kind)
			require.Zero(t, r.Leader)
			named[r.Addr]++
		}
		require.Equal(t, map[string]int{"a:1": 3, "c:1": 3}, named)
		w.lead(3)
		require.Equal(t, "c:1", w.call("b", MethodJoin, ask).Addr, "it sees one all the same")
	})
}

// A joiner that advertises an unreachable address learns so from the leader's replies, until it
// sees a leader.
func TestUnreachableJoinerLearnsWhy(t *testing.T) {
	withCluster(t, 3, func(t *testing.T, w *testCluster) {
		w.ready()
		w.mu.Lock()
		w.cut["d:1"] = true // d can call out but cannot be reached
		w.mu.Unlock()
		w.start("d", &disk{nonce: raftlog.Nonce{4}})
		w.await(5*time.Second, func() bool { return w.member("d").Node != 0 }, "d is a member")
		again := JoinRequest{Name: "d", Nonce: raftlog.Nonce{4}, Addr: "d:1", Newest: 21}.Encode()
		require.Empty(t, w.call("a", MethodJoin, again).Reason, "no call has failed yet")
		w.await(time.Minute, func() bool { return w.call("a", MethodJoin, again).Reason != "" }, "the leader says what is wrong")
		reply := w.call("a", MethodJoin, again)
		require.Equal(t, "a call to it at d:1 failed recently", reply.Reason)
		require.Equal(t, StatusStaged, reply.Status)
	})
}
