package groupstate

import (
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/storage"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the golden file")

func newState() *State {
	m, _ := Decode(nil)
	return m.(*State)
}

func (s *State) do(r Request) (Response, error) {
	v, err := s.Apply(ext.Entry{}, r.Encode())
	return v.(Response), err
}

func at(offset int) ext.Position { return ext.Position{Mark: ext.Mark{Offset: storage.Offset(offset)}} }

// join subscribes a member of group "g" to each topic i that has partitions[i] > 0.
func join(id MemberID, partitions ...uint32) Request {
	r := Request{Op: OpJoin, Group: "g", Member: Member{ID: id, Name: "m", Node: 1, Process: 2, Timeout: 3}}
	for i, n := range partitions {
		t := (Topic{Incarnation: storage.Incarnation{byte(i)}})
		if n > 0 {
			t.grow(n)
			r.Topics, r.Member.Topics = append(r.Topics, t), append(r.Member.Topics, t.Incarnation)
		}
	}
	return r
}

func (s *State) slots() map[ext.Partition]Slot {
	all := map[ext.Partition]Slot{}
	for _, t := range s.draft("g").Topics {
		for _, slot := range t.Slots {
			all[ext.Partition{Incarnation: t.Incarnation, Index: slot.Index}] = slot
		}
	}
	return all
}

func commit(p ext.Partition, s Slot, offset int, release bool) Request {
	return Request{Op: OpCommit, Group: "g", ID: max(s.Owner, 1), Commits: []Commit{{p, s.Grant, at(offset), release}}}
}

func seek(revision Revision, p ext.Partition, offset int) Request {
	return Request{Op: OpSeek, Group: "g", Revision: revision, Topics: []Topic{{Incarnation: p.Incarnation, Slots: []Slot{{Index: p.Index, Position: at(offset)}}}}}
}

func (s *State) settle() {
	for p, slot := range s.slots() {
		if slot.Owner != slot.Target {
			_, _ = s.do(commit(p, slot, 0, true))
		}
	}
}

func randomCommand(rng *rand.Rand, s *State, history []Request) Request {
	id, p := MemberID(1+rng.IntN(4)), ext.Partition{Incarnation: storage.Incarnation{byte(rng.IntN(2))}, Index: rng.Uint32N(4)}
	switch n := rng.IntN(40); {
	case n < 4:
		return join(id, rng.Uint32N(6), rng.Uint32N(4))
	case n < 9:
		return Request{Op: OpLeave, Group: "g", ID: id}
	case n < 10:
		return Request{Op: OpResize, Group: "g", Topic: p.Incarnation, Partitions: rng.Uint32N(8)}
	case n < 12:
		return Request{Op: OpReset, Group: "g", Revision: s.draft("g").Revision, Topics: join(1, 3).Topics}
	case n < 13:
		return Request{Op: OpDelete, Group: "g", Revision: s.draft("g").Revision}
	case n < 22 && len(history) > 0:
		return history[rng.IntN(len(history))] // a delayed duplicate
	}
	return commit(p, s.slots()[p], rng.IntN(len(history)+1), rng.IntN(3) == 0)
}

// Property: G1, G2, G3
func TestRandomCommands(t *testing.T) {
	for seed := range uint64(longtest.Pick(10, 500)) {
		rng, s := rand.New(rand.NewPCG(seed, 0)), newState()
		var history []Request
		for range 300 {
			r := randomCommand(rng, s, history)
			if rng.IntN(20) == 0 {
				r = seek(s.draft("g").Revision, ext.Partition{Incarnation: storage.Incarnation{byte(rng.IntN(2))}, Index: rng.Uint32N(4)}, rng.IntN(9))
			}
			history = append(history, r)
			checkStep(t, s, r, fmt.Sprint("seed ", seed, " step ", len(history)))
		}
		s.settle()
		g := s.draft("g")
		for _, topic := range g.Topics {
			var counts []int
			sum := 0
			for _, m := range g.Members {
				if slices.Contains(m.Topics, topic.Incarnation) {
					n := len(g.Assignment(m.ID).Topic(topic.Incarnation).Slots)
					counts, sum = append(counts, n), sum+n
				}
			}
			if counts != nil {
				require.Len(t, topic.Slots, sum, "seed %d", seed)
				require.LessOrEqual(t, slices.Max(counts)-slices.Min(counts), 1, "seed %d", seed)
			}
		}
	}
}

func checkStep(t *testing.T, s *State, r Request, step string) {
	before, old, revision, encoded := s.slots(), s.draft("g"), s.revision, s.Append(nil)
	response, err := s.do(r)

	restored, failed := Decode(encoded)
	require.NoError(t, failed, step)
	_, _ = restored.(*State).do(r)
	require.Equal(t, s.Append(nil), restored.Append(nil), step)
	require.Equal(t, s.size, restored.(*State).size, step)

	if err != nil || response.Fenced != nil {
		require.Equal(t, encoded, s.Append(nil), step)
	}
	var released *ext.Partition
	for _, c := range r.Commits {
		current := before[c.Partition].Grant == c.Grant && c.Grant != 0
		require.Equal(t, current, response.Fenced == nil, step)
		require.False(t, current && s.slots()[c.Partition].Position.Before(c.Position), step)
		if current && c.Release {
			released = &c.Partition
		}
	}
	for p, now := range s.slots() {
		was, existed := before[p]
		if r.Op == OpSeek && err == nil && p == (ext.Partition{Incarnation: r.Topics[0].Incarnation, Index: r.Topics[0].Slots[0].Index}) {
			require.Equal(t, old.Revision, r.Revision, step)
			require.Equal(t, r.Topics[0].Slots[0].Position, now.Position, step)
			require.True(t, was.Owner == 0 || now.Owner == was.Owner, step)
			require.Equal(t, now.Owner != 0, now.Grant > revision, step)
			continue
		}
		if was.Owner != 0 && s.Group("g").Member(was.Owner) != nil && (released == nil || *released != p) {
			require.True(t, now.Owner == was.Owner && now.Grant == was.Grant, step)
		} else if now.Owner != 0 {
			require.Greater(t, now.Grant, revision, step)
		}
		if existed && now.Position.Before(was.Position) {
			require.True(t, r.Op == OpReset && len(old.Members) == 0 && r.Revision == old.Revision, step)
		}
	}
}

func TestAssignmentIsSticky(t *testing.T) {
	for _, partitions := range [][]uint32{{12}, {7}, {1, 1, 1, 1, 1, 1}, {60, 60}} {
		s := newState()
		for step := range 9 {
			id, members := MemberID(step%5+1), min(step+1, 9-step)
			r, before := join(id, partitions...), s.slots()
			if step >= 5 {
				r = Request{Op: OpLeave, Group: "g", ID: id}
			}
			_, err := s.do(r)
			require.NoError(t, err)
			s.settle()
			load := map[MemberID]int{}
			for p, now := range s.slots() {
				load[now.Owner]++
				require.True(t, now.Grant == before[p].Grant || now.Owner == id || before[p].Owner == id, "%v step %d", partitions, step)
			}
			require.Len(t, load, members)
			for _, n := range load {
				require.InDelta(t, float64(len(s.slots()))/float64(members), n, 0.99)
			}
		}
	}
}

func TestLimits(t *testing.T) {
	s := newState()
	_, err := s.do(join(1, slices.Repeat([]uint32{10_000}, 7)...))
	require.ErrorIs(t, err, ErrLimit)
	require.Nil(t, s.Group("g"))

	full := &Group{Name: "g"}
	for id := range MemberID(MaxMembers) {
		full.Members = append(full.Members, Member{ID: id + 1})
	}
	require.NoError(t, s.store(full, maxSize))
	_, err = s.do(join(MaxMembers+1, 1))
	require.ErrorIs(t, err, ErrLimit)
}

// transcript returns each request followed by its response and the resulting state.
func transcript() (all [][]byte) {
	s := newState()
	for _, r := range []Request{
		{Op: OpReset, Group: "g", Topics: join(1, 2).Topics},
		join(1, 2, 3), join(2, 2, 3),
		commit(ext.Partition{Index: 1}, Slot{Owner: 1, Grant: 2}, 300, true),
		commit(ext.Partition{Index: 1}, Slot{Owner: 1, Grant: 2}, 301, false),
		{Op: OpResize, Group: "g", Partitions: 3},
		{Op: OpLeave, Group: "g", ID: 1},
		{Op: OpDelete, Group: "g", Revision: 6},
		{Op: OpHeartbeat, Group: "g", ID: 2, Revision: 6},
		hold("k", 3),
		overwrite("k", 3, 1, 9),
	} {
		response, _ := s.do(r)
		all = append(all, r.Encode(), response.Encode(), s.Append(nil))
	}
	return append(all, Request{Op: OpList}.Encode(), Response{Group: s.Group("g").Assignment(2), Names: []string{"g"}}.Encode())
}

func TestFormat(t *testing.T) {
	const path = "testdata/groups-v1.golden"
	var got strings.Builder
	for _, b := range transcript() {
		fmt.Fprintf(&got, "%x\n", b)
	}
	if *rewrite {
		require.NoError(t, os.WriteFile(path, []byte(got.String()), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), got.String())
}

func FuzzFormat(f *testing.F) {
	for _, b := range append(slices.Concat(transcript(), annexTranscript(), ticketTranscript(), markTranscript()), forget(1).Encode(), seek(1, ext.Partition{}, 7).Encode(), summary.Encode()) {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if r, err := DecodeRequest(b); err == nil {
			require.Equal(t, b, r.Encode())
		}
		if r, err := DecodeResponse(b); err == nil {
			require.Equal(t, b, r.Encode())
		}
		if m, err := Decode(b); err == nil && len(b) > 0 {
			require.Equal(t, b, m.Append(nil))
		}
		s := newState()
		_, _ = s.do(join(1, 2, 3))
		_, _ = s.Apply(ext.Entry{}, b)
		_, err := Decode(s.Append(nil))
		require.NoError(t, err)
	})
}

// The digest is that of release 0.2.0, whose replicas apply the same commands.
func TestAssignmentsNeverChange(t *testing.T) {
	digest := sha256.New()
	for seed := range uint64(20) {
		rng, s := rand.New(rand.NewPCG(seed, 1)), newState()
		for range 300 {
			id := MemberID(1 + rng.IntN(2+int(seed)*2))
			r := Request{Op: OpLeave, Group: "g", ID: id}
			switch n := rng.IntN(10); {
			case n < 4:
				r = join(id, rng.Uint32N(3)*20, rng.Uint32N(3), rng.Uint32N(2)*7)
			case n < 7:
				r = randomCommand(rng, s, nil)
			}
			_, err := s.do(r)
			fmt.Fprintln(digest, s.Append(nil), err != nil)
		}
	}
	require.Equal(t, "81d34d8ee2bd0d6b11187da608648919b70e2fdc47bf08cb1b8ef1c5e9abe51f", fmt.Sprintf("%x", digest.Sum(nil)))
}

var summary = Request{Op: OpSummary, Group: "g", Member: Member{Node: 1, Process: 7}}

func forget(at Revision) Request {
	return Request{Op: OpForget, Group: "g", Revision: at, Topic: storage.Incarnation{1}}
}

func TestForget(t *testing.T) {
	s := newState()
	do := func(r Request) error { _, err := s.do(r); return err }
	require.ErrorIs(t, do(forget(0)), ErrNotFound)
	require.NoError(t, errors.Join(do(join(1, 2, 3)), do(join(2, 2))))
	require.ErrorIs(t, do(forget(2)), ErrActive)
	require.NoError(t, do(Request{Op: OpLeave, Group: "g", ID: 1}))
	require.ErrorIs(t, do(forget(2)), ErrChanged, "a delayed request")
	require.NoError(t, errors.Join(do(forget(3)), do(forget(3))))
	require.Len(t, s.slots(), 2)

	s = newState()
	require.NoError(t, errors.Join(do(hold("g", 3)), do(Request{Op: OpOverwrite, Group: "g", ID: 3, Topics: join(1, 2, 3).Topics})))
	require.ErrorIs(t, do(forget(s.revision)), ErrActive, "a holder's topics are unknown")
}

func TestFormatOfVersion5(t *testing.T) {
	require.Equal(t, "010c01670501000000000000000000000000000000", fmt.Sprintf("%x", forget(5).Encode()))
	require.Equal(t, "010d01670107", fmt.Sprintf("%x", summary.Encode()))
}

func TestFormatOfVersion6(t *testing.T) {
	r := seek(5, ext.Partition{Incarnation: storage.Incarnation{9}, Index: 2}, 7)
	require.Equal(t, "011301670501090000000000000000000000000000000102000000080000", fmt.Sprintf("%x", r.Encode()))
}

func TestSeekRefusesKafkaMembers(t *testing.T) {
	s := newState()
	_, err := s.do(hold("g", 3))
	require.NoError(t, err)
	_, err = s.do(seek(s.revision, ext.Partition{}, 1))
	require.ErrorIs(t, err, ErrActive)
}
