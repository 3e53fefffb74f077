package metastore

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

// mustApply applies commands that must succeed, and returns the last result.
func (v memView) mustApply(t *testing.T, commands ...command) (last any) {
	t.Helper()
	for _, c := range commands {
		value, err := v.exec(t, c)
		require.NoError(t, err, "%T %+v", c, c)
		last = value
	}
	return last
}

// mustReject checks that c is rejected and changes only the newest command type.
func (v memView) mustReject(t *testing.T, c command) error {
	t.Helper()
	noted := newTx(v)
	noteType(noted, c.kind())
	v.commit(noted)
	before, err := stateHash(v)
	require.NoError(t, err)
	_, refusal := v.exec(t, c)
	require.Error(t, refusal, "%T %+v", c, c)
	after, err := stateHash(v)
	require.NoError(t, err)
	require.Equal(t, before, after, "%T %+v", c, c)
	requireSameError(t, refusal, decodeResponse(encodeResponse(proposeResponse{index: 1, err: refusal})).err)
	return refusal
}

// admitNode returns the admission of node n under a free name.
func admitNode(n int) admit {
	return admit{Admission{fmt.Sprint("node-", n), raftlog.Nonce{byte(n)}, fmt.Sprintf("node-%d:7942", n), NewestCommand, false, 0, 0, false}, Stamp(100 * n)}
}

// heartbeatOf returns a heartbeat of node n with its test nonce.
func heartbeatOf(n int, stamp Stamp) heartbeats {
	return heartbeats{{Heartbeat{raftlog.NodeID(n), raftlog.Nonce{byte(n)}, NewestCommand}, stamp}}
}

// leaveCommands returns the commands that mark member n as leaving.
func leaveCommands(n int) []command {
	node, nonce := raftlog.NodeID(n), raftlog.Nonce{byte(n)}
	return []command{setDeparture{node, nonce, Drains}, setDeparture{node, nonce, Leaves}, removeMember{node}}
}

func (v memView) liveness(n raftlog.NodeID) Liveness { return newTx(v).liveness(n) }

// Whatever is proposed, the state of a version 1 cluster stays readable by the first release.
//
// Property: C9
func TestVersionOneKnowsNothingOfVersionTwo(t *testing.T) {
	for _, c := range goldenCommands() {
		if c.kind() <= typeSetVersion || c.kind() == typeRecover { // these raise the version
			continue
		}
		v := seeded(t, testGenesis(3))
		err := v.mustReject(t, c)
		require.Equal(t, &ClusterVersionError{Needs: c.kind().needs(), Has: 1}, err)
		require.ErrorIs(t, err, raftlog.ErrRetry)
	}
	v := seeded(t, testGenesis(3)).atVersion2(t)
	v.mustApply(t, setVersion{1}, setVersion{2}, setVersion{2})
	require.EqualValues(t, 2, newTx(v).cluster().Version, "it does not go back")
	require.ErrorIs(t, v.mustReject(t, setVersion{0}), raftlog.ErrRefused)
	_, _, err := decide(newTx(v), setVersion{NewestVersion + 1})
	var newer *NewerStateError
	require.ErrorAs(t, err, &newer, "a version that this build does not know stops it")
}

func TestVersionOfCommandTypes(t *testing.T) {
	for newest, version := range map[CommandType]uint64{0: 1, typeCreateLimited: 1, typeSeed: 1, typeRecover: 1, typeEndHold: 2, typeStateAgreed: 3, typeSettleTopics: 4, typeSetDeduplication: 5, typeCopyReplicas: 6, typeVersion7: 7, typeAdmitDisposable - 1: 7, typeAdmitDisposable: 8, typeIdentified: 9, typeVersion10: 10, typeVersion11: 11, typeSetMoveWaits: 12, NewestCommand: 13, NewestCommand + 1: 13} {
		require.Equal(t, version, VersionOf(newest), "%d", newest)
	}
	require.Equal(t, uint64(NewestVersion), VersionOf(NewestCommand))
	for version := uint64(firstVersion); version <= NewestVersion; version++ {
		require.Equal(t, version, VersionOf(NewestOf(version)))
	}
	for kind := typeGenesis; kind <= NewestCommand; kind++ {
		if kind != typeSetVersion && kind != typeRecover { // they raise the version
			require.LessOrEqual(t, kind, NewestOf(kind.needs()), "a build of version %d applies type %d", kind.needs(), kind)
		}
	}
}

// A duplicate admission returns the same member, even with different fields.
//
// Property: J5
func TestANonceGetsOneNodeID(t *testing.T) {
	v := seeded(t, testGenesis(3)).atVersion2(t)
	first := v.mustApply(t, admitNode(4)).(Member)
	require.Equal(t, Member{4, "node-4", raftlog.Nonce{4}, 14, "node-4:7942", Liveness{Stamp: 400, Newest: NewestCommand}, ""}, first)
	moved := admitNode(4)
	moved.Addr, moved.Observer, moved.Stamp, moved.Newest = "elsewhere:1", true, 900, typeNoop
	require.Equal(t, first, v.mustApply(t, moved), "as it is")
	v.mustApply(t, setAddress{4, raftlog.Nonce{4}, "elsewhere:1"}, setDeparture{4, raftlog.Nonce{4}, Drains})
	again := v.mustApply(t, admitNode(4)).(Member)
	require.Equal(t, "elsewhere:1", again.Addr, "a late duplicate undoes nothing")
	require.Equal(t, Drains, again.Liveness.Departure)
	require.Equal(t, Member{5, "node-5", raftlog.Nonce{5}, 15, "node-5:7942", Liveness{Stamp: 500, Newest: NewestCommand}, ""}, v.mustApply(t, admitNode(5)))

	renamed := admitNode(4)
	renamed.Name = "other"
	var invalid *InvalidError
	require.ErrorAs(t, v.mustReject(t, renamed), &invalid)
	require.Equal(t, "Admission.Name", invalid.Field)
	for field, change := range map[string]func(*admit){
		"Member.Name":  func(c *admit) { c.Name = "" },
		"Member.Nonce": func(c *admit) { c.Nonce = raftlog.Nonce{} },
		"Member.Addr":  func(c *admit) { c.Addr = strings.Repeat("x", 262) },
	} {
		c := admitNode(6)
		change(&c)
		require.ErrorAs(t, v.mustReject(t, c), &invalid)
		require.Equal(t, field, invalid.Field)
	}
	older := admitNode(6)
	older.Newest = typeEndHold - 1
	require.Equal(t, &OlderReleaseError{typeEndHold - 1, typeEndHold}, v.mustReject(t, older))
}

// A heartbeat from the old member permanently rejects the node that was to replace it.
//
// Property: J17
func TestOnlyASilentMemberIsReplaced(t *testing.T) {
	v := seeded(t, testGenesis(3)).atVersion2(t)
	v.mustApply(t, heartbeatOf(3, 700))
	fresh := admit{Admission{"node-3", raftlog.Nonce{33}, "node-3:7942", NewestCommand, false, 0, 0, false}, 1000}
	require.ErrorIs(t, v.mustReject(t, fresh), ErrNameTaken, "the admission does not name the old member")
	fresh.Replaces, fresh.Seen = 2, 700
	require.ErrorIs(t, v.mustReject(t, fresh), ErrNameTaken, "the decision was about another member")
	alike := fresh
	alike.Name, alike.Replaces = "Node-3", 3
	require.ErrorIs(t, v.mustReject(t, alike), ErrNameTaken, "it differs only in the case of letters")

	fresh.Replaces = 3
	v.mustApply(t, heartbeatOf(3, 800)) // between the decision and the admission
	_, err := v.exec(t, fresh)
	require.ErrorIs(t, err, ErrNonceRefused)
	require.ErrorIs(t, err, raftlog.ErrRefused)
	fresh.Seen = 800
	require.ErrorIs(t, v.mustReject(t, fresh), ErrNonceRefused, "permanently")
	require.Len(t, newTx(v).members(), 3)

	other := fresh
	other.Nonce = raftlog.Nonce{34} // another new disk, after the member has gone silent
	got := v.mustApply(t, other).(Member)
	require.Equal(t, raftlog.NodeID(3), got.Liveness.Replaces)
	require.Equal(t, raftlog.NodeID(4), got.Node)
	third := fresh
	third.Nonce = raftlog.Nonce{35}
	require.ErrorIs(t, v.mustReject(t, third), ErrNameTaken, "the newest member has the name")
	third.Replaces, third.Seen = 4, 1000
	require.Equal(t, raftlog.NodeID(4), v.mustApply(t, third).(Member).Liveness.Replaces)
}

// The node ID and nonce of a removed member stay banned, but its name can be reused.
//
// Property: J17, D5, D7, H6
func TestARemovedNodeNeverReturns(t *testing.T) {
	v := seeded(t, testGenesis(3)).atVersion2(t)
	v.mustApply(t, admitNode(4))
	v.mustApply(t, leaveCommands(4)...)
	removed := &RemovedError{4, "node-4"}
	require.Equal(t, removed, v.mustReject(t, admitNode(4)), "a join that was delayed")
	require.Equal(t, removed, v.mustReject(t, setAddress{4, raftlog.Nonce{4}, "back:1"}))
	require.Equal(t, removed, v.mustReject(t, setDeparture{4, raftlog.Nonce{4}, Stays}))
	before, err := stateHash(v)
	require.NoError(t, err)
	require.Equal(t, []error{removed}, v.mustApply(t, heartbeatOf(4, 9000)))
	require.Equal(t, []error{removed}, v.mustApply(t, markDead{{4, 400}}))
	v.mustApply(t, removeMember{4}) // idempotent
	after, err := stateHash(v)
	require.NoError(t, err)
	require.Equal(t, before, after)

	again := admitNode(4)
	again.Nonce = raftlog.Nonce{44}
	got := v.mustApply(t, again).(Member)
	require.Equal(t, raftlog.NodeID(5), got.Node, "a new nonce with the same name is a new node")
	require.Equal(t, raftlog.ReplicaID(15), got.Replica)
	require.Zero(t, got.Liveness.Replaces)
	require.Equal(t, removed, v.mustReject(t, admitNode(4)), "the tombstone stays")
}

// A heartbeat needs the right nonce, clears the dead mark and keeps the departure.
//
// Property: H6
func TestHeartbeats(t *testing.T) {
	v := seeded(t, testGenesis(3)).atVersion2(t)
	require.Zero(t, v.liveness(1), "the genesis has no heartbeats")
	all := append(append(heartbeatOf(1, 500), heartbeatOf(2, 501)...), heartbeatOf(7, 502)...)
	all = append(all, stampedHeartbeat{Heartbeat{3, raftlog.Nonce{9}, NewestCommand}, 503})
	require.Equal(t, []error{nil, nil, ErrMemberNotFound, ErrMemberNotFound}, v.mustApply(t, all), "one does not stop the others")
	require.Equal(t, Liveness{Stamp: 500, Newest: NewestCommand}, v.liveness(1))
	require.Zero(t, v.liveness(3), "another node's nonce")

	v.mustApply(t, markDead{{1, 500}}, setDeparture{1, raftlog.Nonce{1}, Drains})
	require.True(t, v.liveness(1).Dead)
	v.mustApply(t, heartbeatOf(1, 300))
	require.Equal(t, Liveness{Stamp: 501, Newest: NewestCommand, Departure: Drains}, v.liveness(1), "alive, still draining, and later than before whatever the leader's clock says")

	require.ErrorIs(t, v.mustReject(t, heartbeats{}), raftlog.ErrRefused)
	require.ErrorIs(t, v.mustReject(t, make(heartbeats, maxBatch+1)), raftlog.ErrRefused)
}

// Property: H4
func TestADeadMarkOfAnOlderHeartbeatIsRefused(t *testing.T) {
	v := seeded(t, testGenesis(3)).atVersion2(t)
	v.mustApply(t, heartbeatOf(1, 500))
	each := v.mustApply(t, markDead{{1, 400}, {2, 0}, {7, 0}}).([]error)
	require.ErrorIs(t, each[0], ErrStale)
	require.NoError(t, each[1], "it has sent no heartbeat, as the leader saw")
	require.Equal(t, ErrMemberNotFound, each[2])
	require.False(t, v.liveness(1).Dead)
	require.True(t, v.liveness(2).Dead)
	v.mustApply(t, heartbeatOf(1, 450)) // from a leader whose clock is behind
	require.ErrorIs(t, v.mustApply(t, markDead{{1, 500}}).([]error)[0], ErrStale)
	require.Equal(t, []error{nil}, v.mustApply(t, markDead{{1, 501}}))
	require.Equal(t, []error{nil}, v.mustApply(t, markDead{{1, 501}}), "again")
	require.True(t, v.liveness(1).Dead)
	require.ErrorIs(t, v.mustReject(t, markDead{}), raftlog.ErrRefused)
}

// A drain can be cancelled until the member is marked as leaving. It can be removed only after
// that, once it is out of the raft configuration.
//
// Property: D1
func TestDepartureTransitions(t *testing.T) {
	v := seeded(t, testGenesis(3)).atVersion2(t)
	depart := func(d Departure) setDeparture { return setDeparture{3, raftlog.Nonce{3}, d} }
	require.ErrorIs(t, v.mustReject(t, depart(Leaves)), ErrNotDraining)
	require.ErrorIs(t, v.mustReject(t, removeMember{3}), ErrNotLeaving)
	v.mustApply(t, depart(Drains), depart(Drains), depart(DrainsForced), depart(Stays))
	require.ErrorIs(t, v.mustReject(t, depart(Leaves)), ErrNotDraining, "its drain was cancelled first")
	v.mustApply(t, depart(DrainsForced))
	require.ErrorIs(t, v.mustReject(t, removeMember{3}), ErrNotLeaving)
	v.mustApply(t, depart(Leaves), depart(Leaves))
	for _, d := range []Departure{Stays, Drains, DrainsForced} {
		require.ErrorIs(t, v.mustReject(t, depart(d)), ErrMemberLeaving)
	}
	require.ErrorIs(t, v.mustReject(t, setDeparture{3, raftlog.Nonce{9}, Drains}), ErrMemberNotFound)
	require.ErrorIs(t, v.mustReject(t, setDeparture{8, raftlog.Nonce{8}, Drains}), ErrMemberNotFound)
	require.ErrorIs(t, v.mustReject(t, depart(LeavesForced)), raftlog.ErrRefused, "no command may request that")
	require.Equal(t, Leaves, v.liveness(3).Departure, "version 2 does not remember that it was forced")

	for _, c := range []raftlog.ConfState{
		{Voters: []raftlog.ReplicaID{11, 12, 13}}, {Voters: []raftlog.ReplicaID{11}, Learners: []raftlog.ReplicaID{13}},
		{Voters: []raftlog.ReplicaID{11}, VotersOutgoing: []raftlog.ReplicaID{11, 13}},
		{Voters: []raftlog.ReplicaID{11}, VotersOutgoing: []raftlog.ReplicaID{11, 13}, LearnersNext: []raftlog.ReplicaID{13}},
	} {
		v.configured(t, c)
		require.ErrorIs(t, v.mustReject(t, removeMember{3}), ErrMemberInUse, "%+v", c)
	}
	v.configured(t, raftlog.ConfState{Voters: []raftlog.ReplicaID{11, 12}})
	v.mustApply(t, removeMember{3})
	require.Len(t, newTx(v).members(), 2)
	require.ErrorIs(t, v.mustReject(t, removeMember{9}), ErrMemberNotFound)
}

// A leaving member's departure records whether it was forced, and can still become forced.
//
// Property: D2
func TestADepartureRemembersThatItWasForced(t *testing.T) {
	for _, c := range []struct {
		version uint64
		steps   []Departure
		is      Departure
	}{
		{3, []Departure{DrainsForced, Leaves, Leaves}, LeavesForced},
		{3, []Departure{DrainsForced, Leaves, DrainsForced}, LeavesForced},
		{3, []Departure{Drains, DrainsForced, Drains, Leaves}, Leaves},
		{3, []Departure{Drains, Leaves, DrainsForced}, LeavesForced},
		{2, []Departure{DrainsForced, Leaves}, Leaves},
	} {
		v := seeded(t, testGenesis(3)).atVersion(t, c.version)
		depart := func(d Departure) setDeparture { return setDeparture{3, raftlog.Nonce{3}, d} }
		for _, d := range c.steps {
			v.mustApply(t, depart(d))
		}
		require.Equal(t, c.is, v.liveness(3).Departure, "%v", c)
		require.True(t, v.liveness(3).Leaving())
		for _, back := range []Departure{Stays, Drains} {
			require.ErrorIs(t, v.mustReject(t, depart(back)), ErrMemberLeaving)
		}
		v.configured(t, raftlog.ConfState{Voters: []raftlog.ReplicaID{11, 12}})
		v.mustApply(t, removeMember{3})
	}
}

// Move targets count as replicas too.
//
// Property: D6
func TestAMemberWithReplicasIsNotRemoved(t *testing.T) {
	v := seeded(t, testGenesis(3)).atVersion2(t)
	v.mustApply(t, admitNode(4), createTopic{inc(1), "orders", TopicConfig{Partitions: 1, Replicas: 1}}, createTopic{inc(2), "mails", TopicConfig{Partitions: 1, Replicas: 1}})
	on := newTx(v).partition(inc(1), 0).Replicas[0]
	to := v.mustApply(t, startMove{MoveRequest{inc(1), 0, 0, 4, on.Replica}, 1}).(Partition).Target.Add
	for _, n := range []raftlog.NodeID{on.Node, 4} {
		v.mustApply(t, setDeparture{n, raftlog.Nonce{byte(n)}, Drains}, setDeparture{n, raftlog.Nonce{byte(n)}, Leaves})
	}
	v.configured(t, raftlog.ConfState{Voters: []raftlog.ReplicaID{13}})
	require.ErrorIs(t, v.mustReject(t, removeMember{4}), ErrMemberInUse, "it is the target of a move")
	require.ErrorIs(t, v.mustReject(t, removeMember{on.Node}), ErrMemberInUse)
	v.mustApply(t, finishMove{endMove{inc(1), 0, 1, to.Replica}}, removeMember{on.Node})
	require.ErrorIs(t, v.mustReject(t, removeMember{4}), ErrMemberInUse)
	v.mustApply(t, topicDeleting{inc(1)}, topicDeleted{inc(1)}, removeMember{4})
}

// Placement skips draining members, and dead ones if there are enough others.
//
// Property: M1
func TestPlacementSkipsDrainingMembers(t *testing.T) {
	create := func(n int, config TopicConfig) createTopic {
		return createTopic{inc(n), fmt.Sprint("topic-", n), config}
	}
	nodes := func(topic any) map[raftlog.NodeID]bool {
		on := map[raftlog.NodeID]bool{}
		for _, p := range topic.(*Topic).Partitions {
			for _, a := range p.Replicas {
				on[a.Node] = true
			}
		}
		return on
	}
	v := seeded(t, testGenesis(5)).atVersion2(t)
	v.mustApply(t, setDeparture{5, raftlog.Nonce{5}, Drains}, markDead{{4, 0}})
	require.Equal(t, map[raftlog.NodeID]bool{1: true, 2: true, 3: true}, nodes(v.mustApply(t, create(1, TopicConfig{Partitions: 20}))))

	topic := v.mustApply(t, create(2, TopicConfig{Partitions: 20, Replicas: 4})).(*Topic)
	require.Len(t, nodes(topic), 4, "a dead member completes the replica count")
	for _, p := range topic.Partitions {
		require.NotEqual(t, raftlog.NodeID(4), p.Replicas[0].Node, "and leads nothing")
	}
	require.ErrorIs(t, v.mustReject(t, create(3, TopicConfig{Replicas: 5})), ErrTooFewNodes, "one may stay, or be replaced")
	var invalid *InvalidError
	require.ErrorAs(t, v.mustReject(t, create(3, TopicConfig{Replicas: 6})), &invalid)
	require.Equal(t, "1 to 5, the number of members that can hold one", invalid.Allowed)

	v.mustApply(t, markDead{{1, 0}, {2, 0}})
	err := v.mustReject(t, create(3, TopicConfig{Replicas: 3}))
	require.ErrorIs(t, err, ErrTooFewNodes)
	require.ErrorIs(t, err, raftlog.ErrRetry)
	require.Equal(t, map[raftlog.NodeID]bool{3: true}, nodes(v.mustApply(t, create(3, TopicConfig{Replicas: 1}))))
	v.mustApply(t, setDeparture{4, raftlog.Nonce{4}, Drains}, setDeparture{3, raftlog.Nonce{3}, Drains})
	require.ErrorIs(t, v.mustReject(t, create(4, TopicConfig{})), ErrTooFewNodes, "three is the default still")
	v.mustApply(t, setDeparture{4, raftlog.Nonce{4}, Stays}, setDeparture{3, raftlog.Nonce{3}, Stays})
	v.mustApply(t, heartbeatOf(1, 5), heartbeatOf(2, 5), setDeparture{5, raftlog.Nonce{5}, Stays})
	require.Equal(t, map[raftlog.NodeID]bool{1: true, 2: true, 3: true, 5: true}, nodes(v.mustApply(t, create(4, TopicConfig{Partitions: 20}))))
}
