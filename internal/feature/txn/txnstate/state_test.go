package txnstate

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
	"github.com/stelelog/stele/storage"
)

var (
	seeds   = flag.Uint64("seeds", 20, "number of random histories")
	rewrite = flag.Bool("rewrite", false, "rewrite golden files")
)

// A replica has the group "g" on one partition.
type replica struct {
	*State
	groups *groupstate.State
	index  storage.Index
	member groupstate.MemberID
}

func newReplica() *replica {
	s, _ := Decode(nil)
	g, _ := groupstate.Decode(nil)
	r := &replica{State: s.(*State), groups: g.(*groupstate.State)}
	r.rebalance()
	return r
}

func (r *replica) rebalance() {
	_, _ = r.groups.Apply(ext.Entry{}, groupstate.Request{Op: groupstate.OpLeave, Group: "g", ID: r.member}.Encode())
	r.member++
	_, _ = r.groups.Apply(ext.Entry{}, groupstate.Request{
		Op: groupstate.OpJoin, Group: "g", Member: groupstate.Member{ID: r.member, Topics: []storage.Incarnation{{}}},
		Topics: []groupstate.Topic{{Slots: []groupstate.Slot{{}}}},
	}.Encode())
}

func (r *replica) slot() groupstate.Slot { return r.groups.Group("g").Topics[0].Slots[0] }

func (r *replica) do(q Request) Response {
	r.index++
	out, _ := r.Apply(ext.Entry{Term: 1, Index: r.index, Groups: r.groups}, q.Encode())
	return out.(Response)
}

// copyNext returns a transaction that copies the group's next offset to two targets.
func (r *replica) copyNext(id SessionID, sequence uint64) Request {
	s := r.slot()
	to, batch := ext.Position{Mark: ext.Mark{Offset: s.Position.Offset + 1}}, fmt.Append(nil, s.Position.Offset)
	return Request{
		Op: OpCommit, Session: id, Sequence: sequence, Items: []copystate.Item{{Batch: batch}, {To: ext.Partition{Index: 1}, Batch: batch}},
		Ranges: []groupstate.Range{{Member: s.Owner, Grant: s.Grant, From: s.Position, To: to}},
	}
}

// Requests are delayed, repeated and declined while names and the partition change hands.
//
// Property: T1, T2, T3, T4
func TestRandomHistories(t *testing.T) {
	for seed := range *seeds {
		rng, r := rand.New(rand.NewPCG(seed, 0)), newReplica()
		var sent []Request
		var holders [2]SessionID
		var output [2][]string
		decided, committed := map[uint64]Response{}, 0
		deliver := func(i uint32, maxBytes int) {
			for _, item := range r.Oldest(ext.Partition{Index: i}, copystate.Mark{}, maxBytes) {
				require.Equal(t, Again, r.Progress(item.Mark, undelivered))
				output[i] = append(output[i], string(item.Batch))
				r.do(Request{Op: OpSettle, Items: []copystate.Item{{To: item.To, Mark: item.Mark}}})
			}
		}
		for step := uint64(1); step < 300; step++ {
			switch i, n := rng.Uint32N(2), rng.IntN(16); {
			case n == 0 || holders[i] == 0:
				holders[i] = r.do(Request{Op: OpOpen, Group: "g", Name: fmt.Sprint(i), Nonce: step, Session: r.opened}).Session
			case n == 1:
				r.rebalance()
			case n == 2:
				deliver(i, 3)
			case n == 3:
				m, err := Decode(r.Append(nil))
				require.NoError(t, err)
				r.State = m.(*State)
			case n < 8 || len(sent) == 0:
				sent = append(sent, r.copyNext(holders[i], step))
			default:
				q := sent[max(len(sent)-1-rng.IntN(3), 0)]
				if n == 8 {
					q.Op = OpDecline
				}
				got := r.do(q)
				if first, ok := decided[q.Sequence]; ok {
					require.Contains(t, []Response{first, {Status: Forgotten}}, got, "seed %d", seed)
					continue
				}
				decided[q.Sequence] = got
				if got.Status == OK {
					committed++
					require.Contains(t, holders, q.Session, "seed %d", seed)
					require.Equal(t, r.member, q.Ranges[0].Member, "seed %d", seed)
				}
			}
		}
		var want []string
		for offset := range r.slot().Position.Offset {
			want = append(want, fmt.Sprint(offset))
		}
		deliver(0, MaxBacklog)
		deliver(1, MaxBacklog)
		require.Equal(t, [2][]string{want, want}, output, "seed %d", seed)
		require.Len(t, want, max(committed, 1))
		require.Zero(t, r.Backlog())
	}
}

func undelivered(ext.Partition) Status { return Again }

func TestReplayingLeaderConfirmsNothing(t *testing.T) {
	old, replaying := newReplica(), newReplica()
	open, commit := Request{Op: OpOpen, Group: "g"}, old.copyNext(1, 1)
	old.do(open)
	at := old.do(commit).Mark
	settle := func(i uint32) Request {
		return Request{Op: OpSettle, Items: []copystate.Item{{To: ext.Partition{Index: i}, Mark: at}}}
	}
	for _, q := range []Request{open, commit, settle(0), settle(1)} {
		require.Equal(t, Again, replaying.Progress(at, undelivered))
		replaying.do(q)
	}
	require.Equal(t, OK, replaying.Progress(at, undelivered))
}

func TestDelayedOpenFencesNobody(t *testing.T) {
	r := newReplica()
	first := Request{Op: OpOpen, Group: "g", Name: "a", Nonce: 1}
	require.Equal(t, r.do(first), r.do(first))
	r.do(Request{Op: OpClose, Session: 1})
	id := r.do(Request{Op: OpOpen, Group: "g", Name: "a", Nonce: 2}).Session
	require.Equal(t, Again, r.do(first).Status)
	require.Equal(t, OK, r.do(r.copyNext(id, 1)).Status)
}

func TestStateIsBounded(t *testing.T) {
	r, name := newReplica(), strings.Repeat("n", groupstate.MaxName)
	for ; r.opened < maxSessions; r.opened++ {
		r.sessions = append(r.sessions, session{id: r.opened + 1, nonce: 1 << 63, group: name, name: name})
	}
	commit := func(id SessionID, target uint32, size int) Status {
		return r.do(Request{Op: OpCommit, Session: id, Sequence: uint64(r.index + 1), Items: []copystate.Item{{To: ext.Partition{Index: target}, Batch: make([]byte, size)}}}).Status
	}
	require.Equal(t, OK, commit(1, 0, TargetBacklog))
	r.do(Request{Op: OpOpen})
	require.Equal(t, Forgotten, commit(2, 1, 1))
	require.Equal(t, Full, commit(1, 0, 1))
	require.Equal(t, OK, commit(1, 1, MaxBacklog-r.Backlog()-itemOverhead))
	require.Equal(t, Full, commit(1, 2, 1))
	require.Less(t, len(r.Append(nil)), ext.MaxState)
}

// transcript returns each request followed by its response and the resulting state.
func transcript() (all [][]byte) {
	r, second := newReplica(), copystate.Mark{Sequence: 2}
	for _, q := range []Request{
		{Op: OpOpen, Group: "g", Name: "a", Nonce: 300}, r.copyNext(1, 1), r.copyNext(1, 2), {Op: OpDecline, Session: 1, Sequence: 3},
		{Op: OpOpen, Group: "g", Name: "a", Nonce: 301, Session: 1}, {Op: OpSettle, Mark: second, Items: []copystate.Item{{Mark: second}}},
		{Op: OpClose, Session: 1}, {Op: OpWait, Mark: second},
	} {
		all = append(all, q.Encode(), r.do(q).Encode(), r.Append(nil))
	}
	return all
}

func TestFormat(t *testing.T) {
	const path = "testdata/transactions-v1.golden"
	var got []byte
	for _, b := range transcript() {
		got = fmt.Appendf(got, "%x\n", b)
	}
	if *rewrite {
		require.NoError(t, os.WriteFile(path, got, 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), string(got))
}

func FuzzFormat(f *testing.F) {
	for _, b := range slices.Concat(transcript(), version7Requests(), version12Messages()) {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if r, err := DecodeResponse(b); err == nil {
			require.Equal(t, b, r.Encode())
		}
		if m, err := Decode(b); err == nil && len(b) > 0 {
			require.Equal(t, b, m.Append(nil))
		}
		if q, err := DecodeRequest(b); err == nil {
			require.Equal(t, b, q.Encode())
			r := newReplica()
			r.do(Request{Op: OpOpen, Group: "g"})
			r.do(q)
			_, err := Decode(r.Append(nil))
			require.NoError(t, err)
		}
	})
}
