//go:build integration

package sim

import (
	"crypto/rand"
	"flag"
	"io"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/raftlog"
)

var (
	searchDepth  = flag.Int("search.depth", longtest.Pick(2, 4), "moves that TestSearch makes from each state of a scenario")
	searchFaults = flag.Int("search.faults", 1, "crashes and duplicated messages among those moves")
)

type ids = []raftlog.ReplicaID

// A scenario is a run that leads through interesting states. The search starts from
// each of them, because it could not get that far from an empty group.
type scenario struct {
	name           string
	conf           raftlog.ConfState
	durableMachine bool
	messageBytes   int          // 1 sends each entry alone
	minTerm        raftlog.Term // the group must recover with a leader in this term or later
	play           func(*script)
	catches        Mutant // the search must find this mutant here
	mutant         Mutant // in force
}

var threeVoters = raftlog.ConfState{Voters: ids{1, 2, 3}}

var threeVotersAndLearner = raftlog.ConfState{Voters: ids{1, 2, 3}, Learners: ids{4}}

var scenarios = []scenario{
	{name: "split vote", conf: threeVoters, play: func(p *script) {
		p.tick(1)
		p.tick(2)
		p.run(everything)
	}},
	{name: "late pre-vote", conf: threeVoters, play: func(p *script) {
		p.tick(1)
		p.run(func(m *pb.Message) bool { return m.GetTo() == 2 })
		p.tick(2)
		p.run(without(1))
		p.lose(func(m *pb.Message) bool { return m.GetType() != pb.MsgPreVoteResp })
		p.begin()
		p.call(2, func(c *raftlog.Core) { require.NoError(p.t, c.Transfer(3)) })
		p.run(without(1))
		p.leads(3, 3)
	}},
	{name: "truncation", conf: threeVoters, play: func(p *script) {
		p.elect(1)
		p.propose(1, "lost")
		p.lose(everything)
		p.tick(3)
		p.lose(everything)
		p.tick(2)
		p.run(without(1))
		p.leads(2, 3)
		p.lose(func(m *pb.Message) bool { return m.GetType() != pb.MsgApp })
		p.tick(2)
		p.run(everything)
	}},
	// Figure 8 of the Raft paper: a leader finds an entry of an earlier term on a majority.
	{name: "entry of an earlier term", conf: threeVoters, durableMachine: true, messageBytes: 1, play: func(p *script) {
		p.elect(1)
		p.propose(1, "old")
		p.tick(3)
		p.lose(everything)
		p.tick(2)
		p.run(func(m *pb.Message) bool { return without(1)(m) && m.GetType() != pb.MsgApp })
		p.lose(everything)
		p.input(1, inCrash)
		p.tick(1)
		p.run(without(2))
		p.lose(everything)
		p.begin()
		p.tick(1)
		p.run(without(2))
		p.leads(1, 4)
		p.lose(everything)
		p.tick(1)
		p.run(everything)
	}},
	{name: "resignation", conf: threeVoters, minTerm: 3, play: func(p *script) {
		p.elect(1)
		p.propose(1, "a")
		p.call(1, func(c *raftlog.Core) { require.NoError(p.t, c.Resign()) })
		p.begin()
		p.run(everything)
		p.leads(2, 3)
	}},
	{name: "reads and a stalled disk", conf: threeVoters, play: func(p *script) {
		p.elect(1)
		p.input(2, inRead)
		p.call(1, func(c *raftlog.Core) { c.SetDisk(raftlog.DiskStalled) })
		p.run(everything)
		p.leads(2, 3)
	}},
	{name: "learner", conf: raftlog.ConfState{Voters: ids{1, 2}, Learners: ids{3}}, play: func(p *script) {
		p.elect(1)
		p.propose(1, "only on the learner")
		p.run(without(2))
		p.lose(everything)
		p.change(1, raftlog.Change{Voters: ids{3}})
		p.tick(1)
		p.run(everything)
		require.Equal(p.t, ids{1, 2, 3}, p.at.replicas[2].conf().Voters)
	}},
	{name: "joint replacement", conf: raftlog.ConfState{Voters: ids{1, 2}, Learners: ids{3}}, play: func(p *script) {
		p.elect(1)
		p.change(1, raftlog.Change{Voters: ids{3}, Remove: ids{2}})
		p.run(everything)
		require.Equal(p.t, ids{1, 3}, p.at.replicas[2].conf().Voters)
	}},
	{name: "joint shrink", conf: threeVoters, durableMachine: true, play: func(p *script) {
		p.elect(1)
		p.change(1, raftlog.Change{Learners: ids{2}, Remove: ids{3}})
		p.run(everything)
		require.Equal(p.t, ids{1}, p.at.replicas[1].conf().Voters)
	}},
	// The follower's request and the response stay in flight while the follower elects another leader.
	{name: "read during a transfer", conf: threeVoters, play: func(p *script) {
		p.elect(1)
		p.input(2, inRead)
		p.call(1, func(c *raftlog.Core) { require.NoError(p.t, c.Transfer(3)) })
		p.run(func(m *pb.Message) bool { return m.GetTo() != 1 })
		p.leads(3, 3)
		p.run(everything)
	}},
	{name: "deposed with one of five", conf: raftlog.ConfState{Voters: ids{1, 2, 3, 4, 5}}, catches: MutantReadOfFive, play: func(p *script) {
		p.elect(1)
		p.replaceLeader(3, 4, 5)
	}},
	{name: "deposed with a learner", conf: threeVotersAndLearner, catches: MutantReadOfLearner, play: func(p *script) {
		p.elect(1)
		p.replaceLeader(2, 3)
	}},
	// Replicas 1 and 4 are a majority of the incoming voters. The others do not know that the
	// change is committed, so they elect and commit as a majority of the outgoing voters.
	{name: "deposed while joint", conf: threeVotersAndLearner, catches: MutantReadWhileJoint, play: func(p *script) {
		p.elect(1)
		p.change(1, raftlog.Change{Voters: ids{4}, Remove: ids{3}})
		p.run(func(m *pb.Message) bool { return m.GetTo() == 4 || m.GetCommit() < 3 })
		require.Equal(p.t, ids{1, 2, 3}, p.at.replicas[0].conf().VotersOutgoing)
		p.replaceLeader(2, 3)
	}},
	{name: "commit unknown to the next leader", conf: threeVoters, catches: MutantReadBeforeCommit, play: func(p *script) {
		p.elect(1)
		p.propose(1, "a")
		p.run(func(m *pb.Message) bool { return m.GetCommit() < 3 })
		require.Equal(p.t, raftlog.Index(3), p.at.committed())
		p.replaceLeader(2, 3)
	}},
}

// script plays a scenario and collects the states on its way.
type script struct {
	t      *testing.T
	s      *search
	at     *visit
	starts []*visit
}

func without(r uint64) func(*pb.Message) bool {
	return func(m *pb.Message) bool { return m.GetFrom() != r && m.GetTo() != r }
}

// begin excludes the states before the present one from the search.
func (p *script) begin() { p.starts = []*visit{p.at} }

func (p *script) move(m move) {
	st := p.s.play(p.at.state, m)
	st.faults = 0
	p.at = &visit{st, p.at, m}
	p.starts = append(p.starts, p.at)
	if p.s.violation != nil {
		p.t.Fatalf("%v\n%s", p.s.violation, p.s.trace(p.at))
	}
}

func (p *script) input(r uint8, kind inputKind) {
	p.move(move{replica: r - 1, in: input{kind: kind}, then: endTurn})
}

func (p *script) tick(r uint8) { p.input(r, inTick) }

func (p *script) call(r uint8, f func(*raftlog.Core)) {
	p.s.calls = append(p.s.calls, f)
	p.move(move{replica: r - 1, in: input{inCall, uint16(len(p.s.calls) - 1)}, then: endTurn})
}

func (p *script) propose(r uint8, data string) {
	p.call(r, func(c *raftlog.Core) { c.Propose(1, []byte(data)) })
}

func (p *script) change(r uint8, ch raftlog.Change) {
	ch.ID = raftlog.ChangeID{1}
	p.call(r, func(c *raftlog.Core) { c.Change(2, ch) })
}

// run delivers the messages that pass until nothing happens. Others stay in flight.
func (p *script) run(pass func(*pb.Message) bool) {
	for m, ok := p.s.nextFair(p.at.state, pass); ok; m, ok = p.s.nextFair(p.at.state, pass) {
		p.move(m)
	}
}

func (p *script) lose(lost func(*pb.Message) bool) {
	at := *p.at
	at.network = string(slices.DeleteFunc([]rune(at.network), func(id rune) bool { return lost(p.s.messages[id]) }))
	p.at = &at
}

// elect makes r the leader of term 2, and begins the search there.
func (p *script) elect(r uint8) {
	p.tick(r)
	p.run(everything)
	p.leads(r, 2)
	p.begin()
}

// replaceLeader makes r the leader of term 3 with the votes of the given replicas, and begins the
// search at its campaign. The remaining replicas notice nothing.
func (p *script) replaceLeader(r uint8, voters ...uint8) {
	for _, voter := range voters {
		p.tick(voter) // it forgets its leader
	}
	p.lose(everything)

	p.begin()
	p.tick(r)
	p.run(func(m *pb.Message) bool { return uint8(m.GetTo()) == r || slices.Contains(voters, uint8(m.GetTo())) })
	p.leads(r, 3)
}

func (p *script) leads(r uint8, term raftlog.Term) {
	p.t.Helper()
	l := p.at.replicas[r-1]
	if l.role != raftlog.RoleLeaderActive || l.term != term {
		p.t.Fatalf("replica %d is %v in term %d\n%s", r, l.role, l.term, p.s.trace(p.at))
	}
}

type zeros struct{}

func (zeros) Read(b []byte) (int, error) {
	clear(b)
	return len(b), nil
}

// search plays the scenario and explores from each of its states.
func (sc scenario) search(t *testing.T, b bound) (s *search, starts int) {
	// Raft draws its election timeouts from crypto/rand. The shortest stands for all,
	// since the search delays ticks at will.
	defer func(r io.Reader) { rand.Reader = r }(rand.Reader)
	rand.Reader = zeros{}

	s, start := newSearch(sc)
	p := &script{t: t, s: s, at: &visit{state: start}}
	p.begin()
	sc.play(p)
	starts = len(p.starts)
	if len(start.members()) > 3 {
		b.depth = max(1, b.depth-1) // each state has many more moves
	}
	s.explore(p.starts, b, sc.minTerm)
	return s, starts
}

func TestSearch(t *testing.T) {
	b := bound{depth: *searchDepth, faults: *searchFaults, recovery: max(1, *searchDepth-2)}
	states, starts := 0, 0
	for _, sc := range scenarios {
		t.Run(sc.name, func(t *testing.T) {
			s, n := sc.search(t, b)
			if s.violation != nil {
				t.Fatalf("%v\n%s", s.violation, s.trace(s.at))
			}
			t.Logf("%d states from %d starting states; %d states of single replicas", len(s.seen), n, len(s.locals))
			states, starts = states+len(s.seen), starts+n
		})
	}
	t.Logf("%d states within %d moves and %d faults of %d starting states", states, b.depth, b.faults, starts)
}

// Property: L6, R25
func TestSearchFindsStaleReads(t *testing.T) {
	for _, sc := range scenarios {
		if sc.catches == MutantNone {
			continue
		}
		t.Run(string(sc.catches), func(t *testing.T) {
			sc.mutant = sc.catches
			s, _ := sc.search(t, bound{depth: 1})
			require.ErrorIs(t, s.violation, errStaleRead)
			t.Log(s.violation)
		})
	}
}
