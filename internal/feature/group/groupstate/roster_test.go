package groupstate

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

func publish(group string, previous, id MemberID, assignment int) Request {
	r := hold(group, id)
	r.Op, r.ID, r.Roster = OpPublish, previous, &Roster{"consumer", 7, "range", true, []Client{{
		ID: "id", Instance: "instance", Name: "name", Host: "/host", SessionTimeout: 1, RebalanceTimeout: 2,
		Protocols: []Protocol{{"range", []byte("topics")}}, Assignment: make([]byte, assignment),
	}}}
	return r
}

func store(group string, id MemberID, partition uint32, metadata string) Request {
	r := overwrite(group, id, partition, 5)
	r.Op, r.Topics[0].Slots[0].Metadata = OpStore, metadata
	return r
}

func erase(s *State, partition uint32) Request {
	return Request{Op: OpErase, Group: "g", Revision: s.Group("g").Revision, Topics: overwrite("g", 0, partition, 0).Topics}
}

// must applies a command, and checks its result and that the state survives a restart.
func (s *State) must(t *testing.T, r Request, want error) {
	t.Helper()
	_, err := s.do(r)
	require.ErrorIs(t, err, want)
	restarted, err := Decode(s.Append(nil))
	require.NoError(t, err)
	require.Equal(t, s.size, restarted.(*State).size)
	require.Equal(t, s.Append(nil), restarted.Append(nil))
}

func TestPublishNamesItsPredecessor(t *testing.T) {
	s := newState()
	s.must(t, publish("g", 9, 1, 1), ErrNotMember)
	s.must(t, publish("g", 0, 1, 1), nil)
	s.must(t, publish("g", 0, 1, 1), nil)
	s.must(t, store("g", 1, 0, ""), nil)
	second := publish("g", 1, 2, 1)
	second.Unlisted = []storage.Incarnation{{}, {9}}
	s.must(t, second, nil)
	s.must(t, publish("g", 0, 1, 1), ErrNotMember)
	s.must(t, publish("g", 1, 3, 1), ErrNotMember)
	require.True(t, s.Group("g").Unlisted(storage.Incarnation{}))
	require.Equal(t, second.Roster, s.View(Request{Op: OpLoad, Group: "g"}).Roster)
	require.Empty(t, s.View(Request{Op: OpDescribe, Group: "g"}).Roster.Clients)
	require.Empty(t, s.Group("g").Summary(1, 99).Members, "the clients outlive the holder's process")

	s.must(t, Request{Op: OpLeave, Group: "g", ID: 2}, nil)
	require.Equal(t, &Roster{ProtocolType: "consumer", Generation: 7}, s.Group("g").Roster)
	s.must(t, join(4, 1), nil)
	require.EqualValues(t, version, s.Append(nil)[0])
}

func TestMetadataBelongsToItsPosition(t *testing.T) {
	s := newState()
	metadata := func(i int) string { return s.Group("g").Topics[0].Slots[i].Metadata }
	for i := range uint32(3) {
		s.must(t, store("g", 0, i, "time"), nil)
	}
	s.must(t, overwrite("g", 0, 0, 6), nil)
	s.must(t, join(1, 3), nil)
	s.must(t, commit(ext.Partition{Index: 1}, s.Group("g").Topics[0].Slots[1], 6, false), nil)
	require.Equal(t, []string{"", "", "time"}, []string{metadata(0), metadata(1), metadata(2)})

	s.must(t, erase(s, 2), ErrActive)
	stale := erase(s, 2)
	s.must(t, Request{Op: OpLeave, Group: "g", ID: 1}, nil)
	s.must(t, stale, ErrChanged)
	for i := range uint32(3) {
		require.Len(t, s.Group("g").Topics, 1)
		s.must(t, erase(s, i), nil)
	}
	require.Empty(t, s.Group("g").Topics)
}

func TestLimitsOfHeldGroups(t *testing.T) {
	s := newState()
	s.must(t, publish("a", 0, 1, MaxRoster), ErrLimit)
	s.must(t, publish("a", 0, 1, MaxRoster-1000), nil)
	s.must(t, publish("b", 0, 1, MaxRoster-1000), nil)
	s.must(t, publish("c", 0, 1, 2000), ErrLimit)
	s.must(t, publish("b", 1, 2, MaxRoster-1000), nil)

	s = newState()
	full, long := store("g", 0, 0, ""), strings.Repeat("x", MaxMetadata)
	for i := range uint32(maxAllMetadata / MaxMetadata) {
		full.Topics[0].Slots = append(full.Topics[0].Slots, Slot{Index: i, Metadata: long})
	}
	s.must(t, full, nil)
	s.must(t, store("h", 0, 0, "x"), ErrLimit)
	s.must(t, store("g", 0, 0, long), nil)

	s = newState()
	wide := Request{Op: OpStore, Group: "g", ID: 1}
	for i := range MaxTopics + 1 {
		wide.Topics = append(wide.Topics, Topic{Incarnation: storage.Incarnation{byte(i), byte(i >> 8)}, Slots: []Slot{{}}})
	}
	s.must(t, publish("g", 0, 1, 1), nil)
	s.must(t, wide, nil)
	s.must(t, Request{Op: OpLeave, Group: "g", ID: 1}, nil)
}

// annexTranscript returns the requests, states and responses of cluster version 5.
func annexTranscript() (all [][]byte) {
	s, unlisting, restore := newState(), publish("g", 1, 2, 2), store("my sink", 0, 0, "restored")
	unlisting.Unlisted, restore.Op = []storage.Incarnation{{}}, OpRestore
	for _, r := range []Request{
		publish("g", 0, 1, 1), store("g", 1, 1, "time"), unlisting, restore,
		{Op: OpErase, Group: "g", Revision: 3, Topics: restore.Topics}, {Op: OpLoad, Group: "g"},
	} {
		_, _ = s.do(r)
		all = append(all, r.Encode(), s.Append(nil), Response{Group: s.View(r)}.Encode())
	}
	return all
}

func TestAnnexFormat(t *testing.T) {
	const path = "testdata/groups-v2.golden"
	var got strings.Builder
	for _, b := range annexTranscript() {
		fmt.Fprintf(&got, "%x\n", b)
	}
	if *rewrite {
		require.NoError(t, os.WriteFile(path, []byte(got.String()), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), got.String())
}
