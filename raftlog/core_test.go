package raftlog

import (
	"errors"
	"slices"
	"testing"
	"testing/cryptotest"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/storage"
)

// coreCluster is a set of cores with in-memory logs, disks that sync at once, and a network that
// delivers in order.
type coreCluster struct {
	t     *testing.T
	cores map[ReplicaID]*testReplica
	ids   []ReplicaID
	drop  func(anyMessage) bool
	watch func(*testReplica) // sees effects before they are carried out
}

type anyMessage = *pb.Message

type testReplica struct {
	core    *Core
	log     *memoryLog
	fx      Effects
	applied []Entry
	owned   []ProposalID
	props   map[ProposalID]ProposalEvent
	reads   map[ReadID]ReadEvent
	changes map[ProposalID]ChangeEvent
	behind  []ReplicaID
	roles   []Role
	stalled bool // writes are queued and not acknowledged
	held    Seq
	frames  []storage.Frame

	lastChange ProposalID
}

// memoryLog is a partition log in memory.
type memoryLog struct {
	entries []storage.Entry
	start   Index
	err     error
	reads   int
}

func (l *memoryLog) Entries(lo, hi Index, maxBytes int) ([]storage.Entry, error) {
	l.reads++
	if l.err != nil {
		return nil, l.err
	}
	var out []storage.Entry
	for _, e := range l.entries {
		if e.Index >= lo && e.Index < hi && (len(out) == 0 || maxBytes > 0) {
			out = append(out, e)
			maxBytes -= len(e.Data)
		}
	}
	return out, nil
}

func (l *memoryLog) Position() storage.LogPosition {
	return storage.LogPosition{StartIndex: l.start, StartTerm: 2}
}

func (l *memoryLog) Term(i Index) (Term, error) {
	if l.err != nil {
		return 0, l.err
	}
	for _, e := range l.entries {
		if e.Index == i {
			return e.Term, nil
		}
	}
	return 0, errors.New("not here")
}

func created(group GroupID, self ReplicaID, voters ...ReplicaID) storage.ReplicaState {
	return storage.ReplicaState{
		Group: group, Replica: self, Status: storage.ReplicaLive,
		Hard: storage.HardState{Term: 1, Commit: 1},
		Conf: ConfState{Voters: voters},
		Log:  storage.LogPosition{StartIndex: 1, StartTerm: 1, LastIndex: 1, LastTerm: 1},
	}
}

func newCoreCluster(t *testing.T, opts CoreOptions, voters ...ReplicaID) *coreCluster {
	b := emptyCoreCluster(t, voters...)
	for _, id := range voters {
		b.open(created(7, id, voters...), &memoryLog{}, opts)
	}
	return b
}

// emptyCoreCluster returns a cluster without cores, and makes raft's random election timeouts
// repeatable.
func emptyCoreCluster(t *testing.T, ids ...ReplicaID) *coreCluster {
	cryptotest.SetGlobalRandom(t, 1)
	return &coreCluster{t: t, cores: map[ReplicaID]*testReplica{}, ids: ids}
}

func (b *coreCluster) open(st storage.ReplicaState, log *memoryLog, opts CoreOptions) *testReplica {
	return b.openWith(st, log, opts, nil)
}

func (b *coreCluster) openWith(st storage.ReplicaState, log *memoryLog, opts CoreOptions, machine *AppliedState) *testReplica {
	core, err := NewCore(CoreConfig{State: st, Machine: machine, Older: log, ReadNonce: uint64(st.Replica), Options: opts})
	require.NoError(b.t, err)
	r := &testReplica{
		core: core, log: log, props: map[ProposalID]ProposalEvent{}, reads: map[ReadID]ReadEvent{},
		changes: map[ProposalID]ChangeEvent{},
	}
	b.cores[st.Replica] = r
	return r
}

// settle carries out effects until no core has any.
func (b *coreCluster) settle() {
	for again := true; again; {
		again = false
		for _, id := range b.ids {
			for b.cores[id].core.HasEffects() {
				again = true
				b.run(b.cores[id])
			}
		}
	}
}

func (b *coreCluster) run(r *testReplica) {
	r.core.Effects(&r.fx)
	if b.watch != nil {
		b.watch(r)
	}
	for _, ev := range r.fx.Proposals {
		r.props[ev.ID] = ev
	}
	for _, ev := range r.fx.Reads {
		r.reads[ev.ID] = ev
	}
	for _, ev := range r.fx.Changes {
		r.changes[ev.ID] = ev
	}
	r.behind = append(r.behind, r.fx.Behind...)
	if r.fx.Status != nil {
		r.roles = append(r.roles, r.fx.Status.Role)
	}
	sends := r.fx.Send
	for _, m := range sends {
		to := b.cores[ReplicaID(m.GetTo())]
		if to != nil && (b.drop == nil || !b.drop(m)) {
			to.core.Step(m)
		}
	}
	if a := r.fx.Append; a != nil {
		r.frames = append(r.frames, a.Frame)
		r.held = a.Seq
	}
	if !r.stalled {
		r.core.Appended(r.held)
	}
	r.apply()
}

func (r *testReplica) apply() {
	if len(r.fx.Apply) == 0 {
		return
	}
	for i, e := range r.fx.Apply {
		r.applied = append(r.applied, e)
		if r.fx.Owners != nil && r.fx.Owners[i] != 0 {
			r.owned = append(r.owned, r.fx.Owners[i])
		}
		if n := len(r.log.entries); n == 0 || r.log.entries[n-1].Index < e.Index {
			r.log.entries = append(r.log.entries, storage.Entry{Index: e.Index, Term: e.Term, Kind: e.Kind, Data: e.Data})
		}
	}
	last := r.fx.Apply[len(r.fx.Apply)-1]
	pos := r.core.state.Log
	if last.Index > pos.LastIndex {
		pos.LastIndex, pos.LastTerm = last.Index, last.Term
	}
	r.core.Applied(last.Index, pos)
}

// elect ticks one replica until it leads.
func (b *coreCluster) elect(id ReplicaID) *testReplica {
	r := b.cores[id]
	for i := 0; i < 100 && r.core.Status().Role != RoleLeaderActive; i++ {
		b.tick(id, 1)
	}
	require.Equal(b.t, RoleLeaderActive, r.core.Status().Role)
	return r
}

func (b *coreCluster) tick(id ReplicaID, n int) {
	for range n {
		b.cores[id].core.Tick()
		b.settle()
	}
}

// expireLease advances replicas past their leader's lease without campaigning, so that they grant
// votes.
func (b *coreCluster) expireLease(ids ...ReplicaID) {
	drop := b.drop
	b.drop = func(m anyMessage) bool { return m.GetType() == pb.MsgPreVote || drop != nil && drop(m) }
	for _, id := range ids {
		b.tick(id, 10)
	}
	b.drop = drop
}

func TestCoreReplicates(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1, 2, 3)
	leader := b.elect(1)
	for i := range 5 {
		leader.core.Propose(ProposalID(i+1), []byte{byte(i)})
	}
	b.settle()
	require.Equal(t, []ProposalID{1, 2, 3, 4, 5}, leader.owned)
	for _, id := range b.ids {
		got := b.cores[id].applied
		require.Len(t, got, 6, "the term's empty entry and five proposals")
		require.Equal(t, Index(2), got[0].Index)
		require.Equal(t, leader.applied, got)
		require.True(t, b.cores[id].core.Status().Readable)
	}
	require.Equal(t, []Role{RoleUnattached, RoleProspective, RoleCandidate, RoleLeaderStarting, RoleLeaderActive}, slices.Compact(leader.roles))
	leader.core.Read(1)
	b.cores[2].core.Read(2)
	b.settle()
	require.Equal(t, ReadEvent{ID: 1, Index: 7}, leader.reads[1])
	require.Equal(t, ReadEvent{ID: 2, Index: 7}, b.cores[2].reads[2])
}

func TestCoreOneVoter(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 9)
	leader := b.elect(9)
	leader.core.Propose(1, []byte("a"))
	leader.core.Read(1)
	b.settle()
	require.Equal(t, []ProposalID{1}, leader.owned)
	require.Equal(t, Index(2), leader.reads[1].Index)
}

// Property: R29
func TestTransitionTable(t *testing.T) {
	legal := map[Role]string{
		RoleUnattached:     ".PCF..ROX",
		RoleProspective:    "U.CF..ROX",
		RoleCandidate:      "UP.FS.ROX",
		RoleFollower:       "UPC...ROX",
		RoleLeaderStarting: "U..F.AROX",
		RoleLeaderActive:   "U..F..ROX",
		RoleResigned:       ".........",
		RoleObserver:       "UPCF..R.X",
		RoleRemoved:        "......R..",
	}
	require.Len(t, legal, numRoles, "a role without a row")
	for from := RoleUnattached; int(from) <= numRoles; from++ {
		for to := RoleUnattached; int(to) <= numRoles; to++ {
			want := from == to || legal[from][to-1] != '.'
			require.Equal(t, want, LegalTransition(from, to), "%v -> %v", from, to)
		}
		require.NotContains(t, from.String(), "(")
	}
	require.False(t, LegalTransition(Role(77), RoleFollower))
}
