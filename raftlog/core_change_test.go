package raftlog

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/storage"
)

func testChangeID(n byte) ChangeID { return ChangeID{0: n, 15: 1} }

// Property: R18
func TestChangeValidation(t *testing.T) {
	conf := ConfState{Voters: []ReplicaID{1, 2, 3}, Learners: []ReplicaID{4}}
	for name, c := range map[string]struct {
		change Change
		reason string // empty if the change is accepted
	}{
		"a learner":                 {Change{Learners: []ReplicaID{5}}, ""},
		"a vote":                    {Change{Voters: []ReplicaID{4}}, ""},
		"a demotion":                {Change{Learners: []ReplicaID{2}}, ""},
		"a removal":                 {Change{Remove: []ReplicaID{3}}, ""},
		"of a learner":              {Change{Remove: []ReplicaID{4}}, ""},
		"a swap":                    {Change{Voters: []ReplicaID{4}, Remove: []ReplicaID{3}}, ""},
		"all at once":               {Change{Learners: []ReplicaID{2, 5}, Voters: []ReplicaID{4}, Remove: []ReplicaID{3}}, ""},
		"nothing":                   {Change{}, "is empty"},
		"replica 0":                 {Change{Learners: []ReplicaID{0}}, "not a valid replica ID"},
		"promotion of a non-member": {Change{Voters: []ReplicaID{5}}, "not a learner"},
		"promotion of a voter":      {Change{Voters: []ReplicaID{2}}, "not a learner"},
		"an existing learner":       {Change{Learners: []ReplicaID{4}}, "already a learner"},
		"removal of a non-member":   {Change{Remove: []ReplicaID{9}}, "not in the configuration"},
		"the leader's removal":      {Change{Remove: []ReplicaID{1}}, "leader and cannot be removed"},
		"the leader's demotion":     {Change{Learners: []ReplicaID{1}}, "cannot be demoted"},
		"twice in a list":           {Change{Learners: []ReplicaID{5, 5}}, "listed twice"},
		"twice in two lists":        {Change{Voters: []ReplicaID{4}, Remove: []ReplicaID{4}}, "listed twice"},
		"too many replicas":         {Change{Learners: make([]ReplicaID, maxChanges+1)}, "the maximum is"},
		"two of three at a time":    {Change{Learners: []ReplicaID{2}, Remove: []ReplicaID{3}}, ""},
		"a learner out of thin 2":   {Change{Learners: []ReplicaID{5, 6, 7}}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			c.change.ID = testChangeID(1)
			err := c.change.check(7, conf, 1)
			if c.reason == "" {
				require.NoError(t, err)
				data, err := c.change.encode()
				require.NoError(t, err)
				cc, err := decodeConfChange(toRaftEntry(storage.Entry{Kind: storage.EntryConfChangeV2, Data: data}))
				require.NoError(t, err)
				_, err = changeConf(conf, 9, cc)
				require.NoError(t, err, "raft takes it")
				id, ok := changeIDOf(cc)
				require.True(t, ok)
				require.Equal(t, testChangeID(1), id)
				auto, joint := cc.EnterJoint()
				require.False(t, auto, "it is left explicitly")
				require.Equal(t, len(cc.GetChanges()) > 1, joint)
				return
			}
			var refused *ChangeError
			require.ErrorAs(t, err, &refused)
			require.ErrorIs(t, err, ErrRefused)
			require.ErrorContains(t, err, c.reason)
		})
	}
	require.ErrorContains(t, (&Change{Remove: []ReplicaID{2}}).check(7, conf, 1), "missing change ID")
	// The last voter cannot be removed, even by a leader that is not that voter.
	alone := ConfState{Voters: []ReplicaID{1}, Learners: []ReplicaID{4}}
	require.ErrorContains(t, (&Change{ID: testChangeID(1), Remove: []ReplicaID{1}}).check(7, alone, 4), "no voter")
}

func TestUnknownContextHasNoChangeID(t *testing.T) {
	for _, context := range [][]byte{nil, {1}, append([]byte{2}, make([]byte, 16)...), append([]byte{1}, make([]byte, 17)...)} {
		_, ok := changeIDOf(&pb.ConfChangeV2{Context: context})
		require.False(t, ok)
	}
}

// change proposes a configuration change and returns its result.
func (b *coreCluster) change(r *testReplica, ch Change) error {
	id := r.begin(ch)
	b.settle()
	ev, ok := r.changes[id]
	require.True(b.t, ok, "the change has not ended: %+v", r.core.Status())
	return ev.Err
}

func (r *testReplica) begin(ch Change) ProposalID {
	r.lastChange++
	id := 1_000_000 + r.lastChange
	r.core.Change(id, ch)
	return id
}

// join opens an empty replica.
func (b *coreCluster) join(id ReplicaID) *testReplica {
	if len(b.cores) > 0 && b.cores[id] == nil {
		b.ids = append(b.ids, id)
	}
	return b.open(storage.ReplicaState{Group: 7, Replica: id, Status: storage.ReplicaLive}, &memoryLog{}, CoreOptions{})
}

// install resets a replica to a snapshot of another.
func (b *coreCluster) install(id, from ReplicaID) *testReplica {
	st, src := b.cores[id].core.State(), b.cores[from].core
	begin := Begin{Reset: st.Log.Reset + 1, Index: src.applied, Term: src.state.Log.LastTerm, Conf: src.conf}
	held, err := CheckReset(st, begin)
	require.NoError(b.t, err)
	require.False(b.t, held)
	st.Hard.Commit = begin.Index
	if st.Hard.Term < begin.Term {
		st.Hard.Term, st.Hard.Vote = begin.Term, 0
	}
	st.Conf, st.Tail = begin.Conf, nil
	st.Log = storage.LogPosition{
		Reset: begin.Reset, StartIndex: begin.Index, StartTerm: begin.Term, LastIndex: begin.Index, LastTerm: begin.Term,
	}
	old := b.cores[id]
	r := b.open(st, &memoryLog{}, CoreOptions{})
	r.behind = old.behind
	return r
}

// grow adds an empty replica, lets it catch up, and promotes it.
func (b *coreCluster) grow(leader *testReplica, id ReplicaID, n byte) {
	b.join(id)
	require.NoError(b.t, b.change(leader, Change{ID: testChangeID(n), Learners: []ReplicaID{id}}))
	b.install(id, leader.core.self)
	b.tick(leader.core.self, 4)
	require.Equal(b.t, leader.core.Status().Applied, b.cores[id].core.Status().Applied)
	require.NoError(b.t, b.change(leader, Change{ID: testChangeID(n + 1), Voters: []ReplicaID{id}}))
}

// An empty replica gets a snapshot, catches up as a learner, and replaces a voter in one joint
// change.
//
// Property: R17, R19, R32
func TestAReplicaJoinsAndReplacesAnother(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1, 2, 3)
	leader := b.elect(1)
	for i := range 5 {
		leader.core.Propose(ProposalID(i+1), []byte{byte(i)})
	}
	b.settle()
	joiner := b.join(4)
	require.NoError(t, b.change(leader, Change{ID: testChangeID(1), Learners: []ReplicaID{4}}))
	b.tick(1, 6)
	require.Equal(t, RoleObserver, joiner.core.Status().Role)
	require.Equal(t, ReplicaID(1), joiner.core.Status().Leader)
	require.Zero(t, joiner.core.Status().Commit)
	require.Equal(t, []ReplicaID{4}, leader.behind)
	require.True(t, joiner.core.NeedsSnapshot(1, 2, 1))
	require.False(t, joiner.core.NeedsSnapshot(1, 1, 1), "of a term of the past")
	require.False(t, joiner.core.NeedsSnapshot(2, 2, 1), "not of its leader")

	joiner = b.install(4, 1)
	require.Equal(t, RoleObserver, joiner.core.Status().Role)
	b.tick(1, 4)
	require.Equal(t, leader.core.Status().Applied, joiner.core.Status().Applied)
	require.True(t, joiner.core.Status().Readable)

	require.NoError(t, b.change(leader, Change{ID: testChangeID(2), Voters: []ReplicaID{4}, Remove: []ReplicaID{3}}))
	s := leader.core.Status()
	require.Equal(t, []ReplicaID{1, 2, 4}, s.Conf.Voters)
	require.Empty(t, s.Conf.VotersOutgoing)
	require.True(t, s.ConfSafe)
	require.True(t, s.Settled)
	require.Empty(t, s.Unsettled)
	require.False(t, s.ConfPending)
	require.Equal(t, s.Conf.Voters, b.cores[4].core.Status().Conf.Voters)
	require.Equal(t, RoleRemoved, b.cores[3].core.Status().Role)
	require.Equal(t, RoleFollower, b.cores[4].core.Status().Role)

	// The group survives without the leader, because the new replica votes.
	b.drop = func(m anyMessage) bool {
		return m.GetFrom() == 1 || m.GetTo() == 1 || m.GetFrom() == 3 || m.GetTo() == 3
	}
	b.expireLease(2)
	b.elect(4)
}

// A change is rejected while another is pending, and before the leader has committed in its
// term.
//
// Property: R17, R18
func TestOneChangeAtATime(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1, 2, 3)
	b.drop = func(m anyMessage) bool { return m.GetType() == pb.MsgApp }
	leader := b.cores[1]
	for i := 0; i < 60 && leader.core.Status().Role != RoleLeaderStarting; i++ {
		b.tick(1, 1)
	}
	require.ErrorIs(t, b.change(leader, Change{ID: testChangeID(1), Learners: []ReplicaID{4}}), ErrNotActive)
	require.ErrorIs(t, b.change(leader, Change{ID: testChangeID(1), Learners: []ReplicaID{4}}), ErrRetry)
	b.drop = nil
	b.tick(1, 3)

	first := leader.begin(Change{ID: testChangeID(1), Learners: []ReplicaID{4}})
	second := leader.begin(Change{ID: testChangeID(2), Learners: []ReplicaID{5}})
	again := leader.begin(Change{ID: testChangeID(1), Learners: []ReplicaID{4}})
	b.settle()
	require.NoError(t, leader.changes[first].Err)
	require.NoError(t, leader.changes[again].Err, "the same wish is followed")
	require.ErrorIs(t, leader.changes[second].Err, ErrChangePending)
	require.ErrorIs(t, leader.changes[second].Err, ErrRetry)
	require.Equal(t, []ReplicaID{4}, leader.core.Status().Conf.Learners)
	require.NoError(t, b.change(leader, Change{ID: testChangeID(1), Learners: []ReplicaID{4}}), "and known to be done")
	require.ErrorIs(t, b.change(leader, Change{ID: testChangeID(3), Learners: []ReplicaID{4}}), ErrRefused)
	var elsewhere *NotLeaderError
	require.ErrorAs(t, b.change(b.cores[2], Change{ID: testChangeID(4), Learners: []ReplicaID{5}}), &elsewhere)
	require.Equal(t, ReplicaID(1), elsewhere.Leader)

	// The same holds during a transfer, but not when proposals are over their limit.
	b.drop = func(m anyMessage) bool { return m.GetType() == pb.MsgTimeoutNow }
	require.NoError(t, leader.core.Transfer(2))
	require.ErrorIs(t, b.change(leader, Change{ID: testChangeID(5), Learners: []ReplicaID{5}}), ErrTransferring)
}

// A change that raft replaces with an empty entry fails as having had no effect.
//
// Property: R17
func TestAChangeThatRaftReplaces(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1, 2, 3)
	leader := b.elect(1)
	data, err := (&Change{ID: testChangeID(9), Learners: []ReplicaID{9}}).encode()
	require.NoError(t, err)
	id := leader.begin(Change{ID: testChangeID(1), Learners: []ReplicaID{4}})
	require.NoError(t, leader.core.node.Step(&pb.Message{ // give raft a pending change directly
		Type: pb.MsgProp.Enum(), Entries: toRaftEntries([]storage.Entry{{Kind: storage.EntryConfChangeV2, Data: data}}),
	}))
	leader.core.last++ // as if it had appeared in a Ready
	b.settle()
	require.ErrorIs(t, leader.changes[id].Err, ErrChangePending)
	require.ErrorIs(t, leader.changes[id].Err, ErrRetry)
	require.Equal(t, []ReplicaID{9}, leader.core.Status().Conf.Learners)
	require.NoError(t, b.change(leader, Change{ID: testChangeID(1), Learners: []ReplicaID{4}}))
}

// A change has an unknown outcome on a deposed leader. The next leader completes it and
// recognizes its ID.
//
// Property: R17, R19
func TestTheNextLeaderLeavesAJointConfiguration(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1, 2, 3)
	leader := b.elect(1)
	b.join(4)
	require.NoError(t, b.change(leader, Change{ID: testChangeID(1), Learners: []ReplicaID{4}}))
	b.install(4, 1)
	b.tick(1, 4)

	// The change reaches the followers, but their responses are lost.
	b.drop = func(m anyMessage) bool { return m.GetTo() == 1 }
	swap := Change{ID: testChangeID(2), Voters: []ReplicaID{4}, Remove: []ReplicaID{3}}
	id := leader.begin(swap)
	b.settle()
	b.drop = func(m anyMessage) bool { return m.GetTo() == 1 || m.GetFrom() == 1 }
	b.tick(1, 21)
	require.ErrorIs(t, leader.changes[id].Err, ErrLeadershipLost)
	require.ErrorIs(t, leader.changes[id].Err, ErrOutcomeUnknown)
	b.expireLease(3, 4)
	next := b.elect(2)
	b.tick(2, 2)
	s := next.core.Status()
	require.Equal(t, []ReplicaID{1, 2, 4}, s.Conf.Voters)
	require.Empty(t, s.Conf.VotersOutgoing, "nobody asked, and it is left")
	require.True(t, s.ConfSafe)
	require.False(t, s.Settled)
	require.Equal(t, []ReplicaID{1}, s.Unsettled, "it has not heard of it")
	require.NoError(t, b.change(next, swap))
	b.drop = nil
	b.tick(2, 4)
	require.True(t, next.core.Status().Settled)
}

// A leader that is an outgoing voter transfers leadership before it leaves the joint
// configuration.
//
// Property: R20
func TestOutgoingLeaderTransfers(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1, 2, 3)
	leader := b.elect(1)
	b.join(4)
	require.NoError(t, b.change(leader, Change{ID: testChangeID(1), Learners: []ReplicaID{4}}))
	b.install(4, 1)
	b.tick(1, 4)
	b.drop = func(m anyMessage) bool { return m.GetTo() == 1 }
	leader.begin(Change{ID: testChangeID(2), Voters: []ReplicaID{4}, Remove: []ReplicaID{2}})
	b.settle()
	b.drop = func(m anyMessage) bool { return m.GetTo() == 1 || m.GetFrom() == 1 }
	b.expireLease(3, 4)
	out := b.cores[2] // it has the change in its log
	for i := 0; i < 60 && !slices.Contains(out.roles, RoleLeaderActive); i++ {
		b.tick(2, 1)
	}
	require.Contains(t, out.roles, RoleLeaderActive)
	b.tick(2, 2)
	b.drop = nil
	for range 5 {
		for _, id := range []ReplicaID{1, 2, 3, 4} {
			b.tick(id, 1)
		}
	}
	var leads []ReplicaID
	for _, id := range []ReplicaID{1, 3, 4} {
		s := b.cores[id].core.Status()
		require.Empty(t, s.Conf.VotersOutgoing, "%v", id)
		if s.Role == RoleLeaderActive {
			leads = append(leads, id)
			require.Equal(t, Term(4), s.Term, "handed over, not elected after a timeout")
		}
	}
	require.Len(t, leads, 1)
	require.False(t, out.core.Status().Role.IsLeader())
}

// A group grows from one voter to three and back, across leader changes.
func TestOneVoterGrowsAndShrinks(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1)
	leader := b.elect(1)
	b.grow(leader, 2, 1)
	b.grow(leader, 3, 3)
	require.Equal(t, []ReplicaID{1, 2, 3}, leader.core.Status().Conf.Voters)
	require.NoError(t, leader.core.Transfer(3))
	b.settle()
	leader = b.cores[3]
	require.Equal(t, RoleLeaderActive, leader.core.Status().Role)
	require.NoError(t, b.change(leader, Change{ID: testChangeID(9), Remove: []ReplicaID{1}}))
	require.NoError(t, b.change(leader, Change{ID: testChangeID(10), Learners: []ReplicaID{2}}))
	leader.core.Propose(1, []byte("alone"))
	b.settle()
	require.Equal(t, []ProposalID{1}, leader.owned)
	require.Equal(t, RoleObserver, b.cores[2].core.Status().Role)
	require.ErrorIs(t, leader.core.Resign(), ErrNoTarget, "there is nobody else")
	require.Equal(t, RoleLeaderActive, leader.core.Status().Role)
}

// Proposals and a change in the same batch each get the right index.
func TestProposalsBatchedWithChange(t *testing.T) {
	b := newCoreCluster(t, CoreOptions{}, 1, 2, 3)
	leader := b.elect(1)
	for i := range 3 {
		leader.core.Propose(ProposalID(i+1), fmt.Append(nil, "before ", i))
	}
	id := leader.begin(Change{ID: testChangeID(1), Learners: []ReplicaID{4}})
	for i := range 3 {
		leader.core.Propose(ProposalID(i+4), fmt.Append(nil, "behind ", i))
	}
	b.settle()
	require.NoError(t, leader.changes[id].Err)
	require.Equal(t, []ProposalID{1, 2, 3, 4, 5, 6}, leader.owned)
	require.Equal(t, storage.EntryConfChangeV2, leader.applied[4].Kind)
	require.Zero(t, leader.core.proposals.uncommitted)
}

func TestChangeMinVoters(t *testing.T) {
	ch := Change{ID: ChangeID{1}, Remove: []ReplicaID{3}, MinVoters: 2}
	require.NoError(t, ch.check(2, ConfState{Voters: []ReplicaID{1, 2, 3}}, 1))
	require.ErrorIs(t, ch.check(2, ConfState{Voters: []ReplicaID{1, 3}}, 1), ErrRefused)
}
