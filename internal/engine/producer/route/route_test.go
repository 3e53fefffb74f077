package route

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// An unresponsive node is skipped for a while, even if others name it as leader. It is then
// retried, since it may only be slow.
func TestASilentNodeIsAskedAgain(t *testing.T) {
	a := wire.Address{Incarnation: storage.Incarnation{1}}
	p := metastore.Partition{Replicas: []metastore.Assignment{{Replica: 11, Node: 1}, {Replica: 12, Node: 2}, {Replica: 13, Node: 3}}}
	began := time.Unix(0, 0)
	for name, says := range map[string]*raftlog.NotLeaderError{"nobody names it": nil, "others name it": {Node: 1}} {
		t.Run(name, func(t *testing.T) {
			var r Cache
			asked := map[storage.NodeID]int{}
			ask := func(now time.Time) {
				node, _ := r.Find(a, p, now)
				asked[node]++
				silent := node == 1
				if silent {
					r.Failed(a, p, node, now, true, nil)
				} else {
					r.Failed(a, p, node, now, false, says)
				}
			}
			ask(began)
			require.Equal(t, map[storage.NodeID]int{1: 1}, asked, "the preferred leader is asked first")
			for range 6 {
				ask(began.Add(AvoidSilentFor - 1))
			}
			require.Equal(t, map[storage.NodeID]int{1: 1, 2: 3, 3: 3}, asked)
			for range 3 {
				ask(began.Add(AvoidSilentFor))
			}
			require.Equal(t, 2, asked[1], "%v", asked)
		})
	}
}

func TestOnlyACallThatWasGivenUpShowsSilence(t *testing.T) {
	require.True(t, IsSilence(raftlog.Unknown(context.DeadlineExceeded)))
	require.True(t, IsSilence(raftlog.Unknown(context.Canceled)))

	require.False(t, IsSilence(raftlog.Unknown(io.EOF)), "the connection broke")
	require.False(t, IsSilence(raftlog.Retry(context.DeadlineExceeded)), "the request was not sent")
}

// A replica with a stalled disk keeps naming a former leader.
func TestAStaleReplicaDoesNotHideTheLeader(t *testing.T) {
	a := wire.Address{Incarnation: storage.Incarnation{1}}
	p := metastore.Partition{Replicas: []metastore.Assignment{{Replica: 11, Node: 1}, {Replica: 12, Node: 2}, {Replica: 13, Node: 3}}}
	for _, former := range []storage.NodeID{3, 4} {
		var r Cache
		var asked []storage.NodeID
		for range 3 {
			node, _ := r.Find(a, p, time.Time{})
			var says *raftlog.NotLeaderError
			asked = append(asked, node)
			if node == 1 {
				says = &raftlog.NotLeaderError{Node: former}
			}
			r.Failed(a, p, node, time.Unix(0, 0), false, says)
		}
		require.Equal(t, []storage.NodeID{1, former, 2}, asked)
	}
}

// The search must get past the asking node, whether it comes next or a stale replica names it.
func TestEveryOtherReplicaIsAsked(t *testing.T) {
	a := wire.Address{Incarnation: storage.Incarnation{1}}
	p := metastore.Partition{Replicas: []metastore.Assignment{{Replica: 11, Node: 1}, {Replica: 12, Node: 2}, {Replica: 13, Node: 3}}}
	for self := storage.NodeID(1); self <= 4; self++ {
		for _, says := range []*raftlog.NotLeaderError{nil, {Node: self}} {
			var r Cache
			unasked := map[storage.NodeID]bool{1: true, 2: true, 3: true}
			for delete(unasked, self); len(unasked) > 0; {
				node, _ := r.FindOther(a, p, self, time.Unix(0, 0))
				require.True(t, unasked[node], "%v asks %v, but not %v", self, node, unasked)
				delete(unasked, node)
				r.Failed(a, p, node, time.Unix(0, 0), false, says)
			}
		}
	}
}

func TestALateResponseEndsOnlyAnEarlierSilence(t *testing.T) {
	a := wire.Address{Incarnation: storage.Incarnation{1}}
	p := metastore.Partition{Replicas: []metastore.Assignment{{Replica: 11, Node: 1}, {Replica: 12, Node: 2}, {Replica: 13, Node: 3}}}
	at := func(ms int64) time.Time { return time.UnixMilli(ms) }

	var r Cache
	redirected := func(now time.Time) storage.NodeID {
		r.Failed(a, p, 2, now, false, &raftlog.NotLeaderError{Node: 1})
		node, _ := r.Find(a, p, now)
		return node
	}

	r.Failed(a, p, 1, at(0), true, nil)
	r.RespondedLate(3, at(100))
	require.EqualValues(t, 3, redirected(at(200)))

	r.RespondedLate(1, at(300))
	require.EqualValues(t, 1, redirected(at(400)))

	r.Failed(a, p, 1, at(500), true, nil)
	require.EqualValues(t, 3, redirected(at(600)))
}
