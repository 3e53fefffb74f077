package testcluster

import (
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"reflect"
	"slices"
	"sync"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/invariant"
	"github.com/stelelog/stele/internal/testkit/raftconf"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// history records the steps of every raft group on all nodes, across restarts. Steps after a
// crash image was taken are ignored. It checks each step for these properties:
//
//	R1   A term has at most one leader.
//	R2   A replica votes once per term, across restarts and disks.
//	R7   A commit is acknowledged by a quorum of voters, not counting learners (R10).
//	R6   A new leader has every entry applied in earlier terms.
//	R8   Term, vote and commit index never regress within a process, and a process
//	     starts in no lower term than its predecessor sent.
//	R10  All logs, including learners', agree on their committed entries.
//	R11  Entries are applied in order and identically everywhere, with the same
//	     resulting configuration and metadata.
//	R30  Quorums of successive configurations intersect.
//	R32  Only a group's initial replicas start with a configuration.
//
// It also checks that a removed replica never returns to a configuration.
type history struct {
	mu     sync.Mutex
	groups map[raftlog.GroupID]*groupHistory
	states map[raftlog.Index]uint64 // of the metadata, as a hash
	broken []string
}

type groupHistory struct {
	leaders map[raftlog.Term]raftlog.ReplicaID
	votes   map[vote]raftlog.ReplicaID
	said    map[raftlog.ReplicaID]raftlog.Term // highest term that each replica has sent
	entries map[raftlog.Index]seen
	confs   []confAt
	created *raftlog.ConfState // the initial configuration, once a replica has started with it
	acks    map[ack]raftlog.Index
	common  map[raftlog.Index]raftlog.Term // terms of committed entries
	began   map[raftlog.ReplicaID]string   // the member that ran each replica
	listed  map[raftlog.ReplicaID]bool     // replicas that were ever in a configuration
}

type vote struct {
	of   raftlog.ReplicaID
	term raftlog.Term
}

type seen struct {
	term raftlog.Term
	hash uint64
}

// ack identifies a replica's acknowledgements in one term. They still count for that
// term's leader after the replica has moved on to a later one.
type ack struct {
	from raftlog.ReplicaID
	term raftlog.Term
}

type confAt struct {
	index raftlog.Index
	conf  raftlog.ConfState
}

// processHistory holds the observed state of one process.
type processHistory struct {
	name     string
	replicas map[raftlog.ReplicaID]*replicaHistory
}

// A replicaName identifies a replica in a violation. It is formatted only then.
type replicaName struct {
	member  string
	replica raftlog.ReplicaID
	group   raftlog.GroupID
}

func (n replicaName) String() string {
	return fmt.Sprintf("%s, %v of %v", n.member, n.replica, n.group)
}

type replicaHistory struct {
	core    *raftlog.Core // a reset opens the replica anew
	hard    storage.HardState
	applied raftlog.Index                  // last index released for applying, or 0
	done    raftlog.Index                  // last index known to be applied
	log     map[raftlog.Index]raftlog.Term // appended since core was opened
	leads   raftlog.Term                   // term at the last step, if it was the leader
	commit  raftlog.Index                  // at the last step
	conf    raftlog.ConfState              // at the last step
}

func newHistory() *history {
	return &history{groups: map[raftlog.GroupID]*groupHistory{}, states: map[raftlog.Index]uint64{}}
}

func (h *history) violate(property, format string, args ...any) {
	if len(h.broken) < 20 {
		h.broken = append(h.broken, property+": "+fmt.Sprintf(format, args...))
	}
}

// violations returns what was found.
func (h *history) violations() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.broken)
}

// watch returns the hooks for member i's next process.
func (c *Cluster) watch(i int) *invariant.Watch {
	m := c.members[i] // the list grows when a member is added
	l := &processHistory{name: m.Name, replicas: map[raftlog.ReplicaID]*replicaHistory{}}
	w := &invariant.Watch{
		Clock: c.Clock(i),
		Step: func(core *raftlog.Core, e *raftlog.Effects) {
			if e.Empty() {
				return
			}

			s := core.Status()
			if c.opts.Applied != nil {
				for k := range e.Apply {
					c.opts.Applied(i, s.Group, &e.Apply[k])
				}
			}

			c.Acked(i, func() {
				h := m.history // as of now: see Recovered
				h.mu.Lock()
				defer h.mu.Unlock()
				h.step(l, core, &s, e)
			})
			c.lose(s.Group, e)
		},
		State: func(at raftlog.Index, hash uint64, err error) {
			if m.damaged.Load() {
				return
			}
			c.Acked(i, func() {
				h := m.history
				h.mu.Lock()
				defer h.mu.Unlock()
				h.state(l, at, hash, err)
			})
		},
	}

	if c.opts.DrawLoops {
		w.Loops = 1 + rand.New(rand.NewPCG(c.opts.Seed, uint64(i))).IntN(4)
	}
	if c.opts.NoMetadataHashes {
		w.State = nil
	}
	return w
}

func (h *history) state(l *processHistory, at raftlog.Index, hash uint64, err error) {
	if err != nil {
		h.violate("metadata", "%s at %d: %v", l.name, at, err)
	}
	if other, ok := h.states[at]; ok && other != hash {
		h.violate("R11", "%s: the metadata at %d differ from those of another node", l.name, at)
	}
	h.states[at] = hash
}

func (h *history) step(l *processHistory, core *raftlog.Core, s *raftlog.Status, e *raftlog.Effects) {
	g := h.groups[s.Group]
	if g == nil {
		g = &groupHistory{
			leaders: map[raftlog.Term]raftlog.ReplicaID{},
			votes:   map[vote]raftlog.ReplicaID{},
			said:    map[raftlog.ReplicaID]raftlog.Term{},
			entries: map[raftlog.Index]seen{},
			listed:  map[raftlog.ReplicaID]bool{},
			began:   map[raftlog.ReplicaID]string{},
			acks:    map[ack]raftlog.Index{},
			common:  map[raftlog.Index]raftlog.Term{},
		}
		h.groups[s.Group] = g
	}

	who := replicaName{l.name, s.Replica, s.Group}
	r := l.replicas[s.Replica]
	if r == nil {
		r = &replicaHistory{hard: storage.HardState{Term: g.said[s.Replica]}}
		l.replicas[s.Replica] = r
		if s.Term < r.hard.Term {
			h.violate("R8", "%s: begins in term %d and spoke in %d", who, s.Term, r.hard.Term)
		}
	}

	if r.core != core && r.core != nil && (r.core.Failed() != nil || s.Applied >= r.done) {
		// A new state machine resumes at the end of the log. A failure may have rewound it, and closing
		// drops the entries that wait to be applied.
		r.applied = min(r.applied, s.Applied)
	}
	r.done = s.Applied

	// Only a replica that has installed a copy of the log may skip entries.
	if r.core != core && r.core != nil && resetOf(core) != resetOf(r.core) {
		r.applied = max(r.applied, s.Applied)
	}

	if r.core != core || r.log == nil {
		r.core = core
		r.log = map[raftlog.Index]raftlog.Term{}
	}

	h.begins(g, who, s)
	if len(g.confs) == 0 && len(s.Conf.Voters) > 0 {
		g.confs = []confAt{{s.Applied, s.Conf}}
		g.list(s.Conf)
	}

	h.append(g, r, who, e.Append)
	for _, m := range e.Send {
		h.sent(g, s.Replica, who, m)
	}
	for i := range e.Apply {
		if e.Apply[i].Index == s.LogStart+1 {
			r.applied = s.LogStart // the log may have begun anew at a snapshot
		}
		h.apply(g, r, who, &e.Apply[i])
	}

	if s.Role.IsLeader() && s.Failed == nil {
		h.leads(g, who, s)
		h.commits(g, r, who, s)
	} else {
		r.leads = 0
	}

	r.commit = s.Commit
	r.conf = s.Conf
}

// resetOf returns the ID of the copy or snapshot that a replica had last installed when core was opened, or 0.
// It uses reflection, so that package raftlog need not export the ID for this check alone.
func resetOf(core *raftlog.Core) uint64 {
	return reflect.ValueOf(core).Elem().FieldByName("state").FieldByName("Log").FieldByName("Reset").Uint()
}

// creationIndex is the last index of a group's bootstrap entries.
const creationIndex raftlog.Index = 1

// begins checks a replica's first observed state.
func (h *history) begins(g *groupHistory, who replicaName, s *raftlog.Status) {
	if g.began[s.Replica] != "" {
		return
	}
	g.began[s.Replica] = who.member
	if len(s.Conf.Voters) == 0 || s.Applied > creationIndex {
		return // empty, or after a forced recovery, which begins another history
	}
	if g.created == nil {
		g.created = &s.Conf
	}
	if !raftconf.Same(*g.created, s.Conf) || !slices.Contains(raftconf.Everyone(s.Conf), s.Replica) {
		h.violate("R32", "%s: begins with %+v, the group was created with %+v", who, s.Conf, *g.created)
	}
}

// commits checks that a quorum has acknowledged a leader's commit index.
func (h *history) commits(g *groupHistory, r *replicaHistory, who replicaName, s *raftlog.Status) {
	if r.leads != s.Term { // committed before this leadership
		r.leads = s.Term
		return
	}
	if s.Commit <= r.commit {
		return
	}
	holds := func(id raftlog.ReplicaID) bool {
		if id == s.Replica {
			return s.Durable >= s.Commit
		}
		return g.acks[ack{id, s.Term}] >= s.Commit
	}
	if !raftconf.Quorum(s.Conf, holds) && !raftconf.Quorum(r.conf, holds) {
		h.violate("R7", "%s: commits %d in term %d without a quorum of %+v", who, s.Commit, s.Term, s.Conf)
	}
}

func (g *groupHistory) list(c raftlog.ConfState) {
	for _, r := range raftconf.Everyone(c) {
		g.listed[r] = true
	}
}

func (h *history) append(g *groupHistory, r *replicaHistory, who replicaName, a *raftlog.Append) {
	if a == nil || a.Frame.Kind != storage.FrameAppend {
		return
	}

	was := r.hard
	is := a.Frame.Hard
	switch {
	case is.Term < was.Term:
		h.violate("R8", "%s: goes from term %d to %d", who, was.Term, is.Term)
	case is.Term == was.Term && was.Vote != 0 && is.Vote != was.Vote:
		h.violate("R8", "%s: in term %d votes for %v and then for %v", who, is.Term, was.Vote, is.Vote)
	case is.Commit < was.Commit:
		h.violate("R8", "%s: goes from commit %d to %d", who, was.Commit, is.Commit)
	}
	r.hard = is

	for _, e := range a.Frame.Entries {
		if was, ok := r.log[e.Index]; ok && was != e.Term {
			for i := e.Index + 1; r.log[i] != 0; i++ {
				delete(r.log, i)
			}
		}
		r.log[e.Index] = e.Term
	}

	for i := was.Commit + 1; i <= is.Commit; i++ {
		term, ok := r.log[i]
		if !ok {
			continue // it was there when the process began
		}
		if other, ok := g.common[i]; ok && other != term {
			h.violate("R10", "%s: knows entry %d of term %d to be committed, which is one of term %d elsewhere", who, i, term, other)
		}
		g.common[i] = term
		delete(r.log, i)
	}
}

func (h *history) sent(g *groupHistory, self raftlog.ReplicaID, who replicaName, m *pb.Message) {
	var to raftlog.ReplicaID
	term := raftlog.Term(m.GetTerm())
	switch m.GetType() {
	case pb.MsgPreVote, pb.MsgPreVoteResp:
		return // no replica has reached this term yet
	case pb.MsgVote:
		to = self
	case pb.MsgVoteResp:
		if !m.GetReject() {
			to = raftlog.ReplicaID(m.GetTo())
		}
	case pb.MsgAppResp:
		key := (ack{self, term})
		if !m.GetReject() {
			g.acks[key] = max(g.acks[key], raftlog.Index(m.GetIndex()))
		}
	}
	g.said[self] = max(g.said[self], term)
	if to == 0 {
		return
	}
	v := vote{self, term}
	if before, ok := g.votes[v]; ok && before != to {
		h.violate("R2", "%s: grants its vote in term %d to %v and to %v", who, term, before, to)
	}
	g.votes[v] = to
}

func (h *history) apply(g *groupHistory, r *replicaHistory, who replicaName, e *raftlog.Entry) {
	if r.applied != 0 && e.Index != r.applied+1 {
		h.violate("R11", "%s: applies %d after %d", who, e.Index, r.applied)
	}
	r.applied = e.Index
	hash := fnv.New64a()
	_, _ = hash.Write(e.Data) // never fails
	is := seen{e.Term, hash.Sum64()}
	if was, ok := g.entries[e.Index]; ok && was != is {
		h.violate("R11", "%s: applies another entry at %d, of term %d, than was applied elsewhere, of term %d", who, e.Index, is.term, was.term)
	}
	g.entries[e.Index] = is
	if e.Conf != nil {
		h.switches(g, who, e)
	}
}

// switches checks the result of a configuration entry.
func (h *history) switches(g *groupHistory, who replicaName, e *raftlog.Entry) {
	for _, at := range g.confs {
		if at.index == e.Index {
			if !raftconf.Same(at.conf, *e.Conf) {
				h.violate("R11", "%s: entry %d leads to %+v, elsewhere to %+v", who, e.Index, *e.Conf, at.conf)
			}
			return
		}
	}
	last := confAt{}
	if n := len(g.confs); n > 0 {
		last = g.confs[n-1]
	}
	if e.Index < last.index {
		return // precedes the group's first observed state
	}
	if len(last.conf.Voters) > 0 && !raftconf.Intersect(last.conf, *e.Conf) {
		h.violate("R30", "%s: entry %d leads from %+v to %+v", who, e.Index, last.conf, *e.Conf)
	}
	before := raftconf.Everyone(last.conf)
	for _, r := range raftconf.Everyone(*e.Conf) {
		if g.listed[r] && !slices.Contains(before, r) {
			h.violate("R12", "%s: entry %d brings %v back, which was out", who, e.Index, r)
		}
	}
	g.list(*e.Conf)
	g.confs = append(g.confs, confAt{e.Index, *e.Conf})
}

func (h *history) leads(g *groupHistory, who replicaName, s *raftlog.Status) {
	if before, ok := g.leaders[s.Term]; ok {
		if before != s.Replica {
			h.violate("R1", "%s: leads term %d, as %v did", who, s.Term, before)
		}
		return
	}
	g.leaders[s.Term] = s.Replica
	for index, was := range g.entries {
		if was.term < s.Term && index > s.Last {
			h.violate("R6", "%s: leads term %d with a log up to %d; %d of term %d was applied", who, s.Term, s.Last, index, was.term)
			return
		}
	}
}
