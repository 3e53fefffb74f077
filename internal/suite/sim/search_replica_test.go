//go:build integration

package sim

import (
	"fmt"
	"slices"
	"strings"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/stelelog/stele/internal/testkit/raftconf"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// searchElectionTicks is the shortest election timeout that raft allows.
const searchElectionTicks = 2

type inputKind uint8

const (
	inEffects inputKind = iota // end the turn: take the effects
	inMessage
	inTick  // one tick on a leader, an election timeout on any other replica
	inSync  // the oldest unsynced frame becomes durable
	inApply // the entries that were handed out are applied
	inCrash // lose unsynced frames and restart
	inCall  // a call by a scenario
	inRead  // a linearizable read begins
)

// input is one thing that happens to a replica.
type input struct {
	kind inputKind
	id   uint16 // of the message or call
}

// shortLog is a log from index 2 on, with two bytes per entry: term and content.
type shortLog string

func shortEntry(term raftlog.Term, kind raftlog.EntryKind, data []byte) shortLog {
	return shortLog([]byte{byte(term), byte(entryHash(0, 0, kind, data))})
}

func (l shortLog) last() raftlog.Index               { return raftlog.Index(len(l)/2 + 1) }
func (l shortLog) upTo(i raftlog.Index) shortLog     { return l[:2*(i-1)] }
func (l shortLog) term(i raftlog.Index) raftlog.Term { return raftlog.Term(l[2*(i-2)]) }
func (l shortLog) has(prefix shortLog) bool          { return strings.HasPrefix(string(l), string(prefix)) }

func (l shortLog) with(entries []storage.Entry) shortLog {
	for _, e := range entries {
		l = l.upTo(e.Index-1) + shortEntry(e.Term, e.Kind, e.Data)
	}
	return l
}

// logInTerm is a log as it was in some term.
type logInTerm struct {
	term raftlog.Term
	log  shortLog
}

// facts is what the search knows about a replica without running it. Its slices are
// never changed in place.
type facts struct {
	written, durable, applied shortLog
	term                      raftlog.Term
	role                      raftlog.Role
	confs                     []raftlog.ConfState // in force since the last turn ended; the last is current
	hasEffects                bool
	canSync, canApply         bool
	readAt                    raftlog.Index // at which its last read was confirmed, or 0

	// History, which survives crashes.
	elected []logInTerm // each election that it won
	commits []logInTerm // each committed prefix that it learned of
}

func (f *facts) conf() raftlog.ConfState { return f.confs[len(f.confs)-1] }

func (f *facts) committed() shortLog {
	if len(f.commits) == 0 {
		return ""
	}
	return f.commits[len(f.commits)-1].log
}

// sameHistory reports whether a step from old changed nothing that checkPair reads.
func (f *facts) sameHistory(old *facts) bool {
	return f.written == old.written && f.durable == old.durable &&
		len(f.commits) == len(old.commits) && len(f.elected) == len(old.elected)
}

// subject is a Core with its journal and state machine.
type subject struct {
	facts
	core      *raftlog.Core
	options   raftlog.CoreOptions
	disk      storage.ReplicaState
	unsynced  []*raftlog.Append
	unapplied []raftlog.Entry
	machine   *raftlog.AppliedState // not nil: the state machine survives crashes, like the metadata's
	leading   raftlog.Term          // the last term that this process led
	restarts  uint64
	lastRead  raftlog.ReadID
	mutant    Mutant
}

func newSubject(id raftlog.ReplicaID, sc scenario) *subject {
	s := &subject{disk: storage.ReplicaState{
		Group: 1, Replica: id, Status: storage.ReplicaLive, Conf: sc.conf, Hard: storage.HardState{Term: 1, Commit: 1},
		Log: storage.LogPosition{StartIndex: 1, StartTerm: 1, LastIndex: 1, LastTerm: 1},
	}}
	s.options = raftlog.CoreOptions{ElectionTicks: searchElectionTicks, HeartbeatTicks: 1, MaxMessageBytes: sc.messageBytes}
	s.mutant = sc.mutant
	if sc.durableMachine {
		s.machine = &raftlog.AppliedState{Index: 1, Conf: sc.conf}
	}
	return s
}

// take handles one input. It returns the messages sent, and an error if the replica
// broke a property that can be checked without looking at the others.
func (s *subject) take(kind inputKind, m *pb.Message, call func(*raftlog.Core)) (sent []*pb.Message, err error) {
	switch kind {
	case inEffects:
		sent, err = s.effects()
	case inMessage:
		if m.GetType() == pb.MsgAppResp && !m.GetReject() && s.role.IsLeader() &&
			raftlog.Term(m.GetTerm()) == s.term && raftlog.Index(m.GetIndex()) > s.written.last() {
			return nil, fmt.Errorf("no replica fails: a host would halt the node that acknowledged entry %d", m.GetIndex())
		}
		if response := earlyResponse(s.mutant, s.core, m); response != nil {
			return []*pb.Message{response}, nil
		}
		s.core.Step(proto.CloneOf(m))
	case inTick:
		s.core.Tick()
		for i := 1; i < searchElectionTicks && !s.role.IsLeader(); i++ {
			s.core.Tick()
		}
	case inSync:
		s.sync()
	case inApply:
		err = s.apply()
	case inCrash:
		err = s.restart()
	case inCall:
		call(s.core)
	case inRead:
		s.lastRead++
		s.readAt = 0
		s.core.Read(s.lastRead)
	}
	if err != nil {
		return nil, err
	}
	s.hasEffects, s.canSync, s.canApply = s.core.HasEffects(), len(s.unsynced) > 0, len(s.unapplied) > 0
	if err := s.core.Failed(); err != nil {
		return nil, fmt.Errorf("no replica fails: %w", err)
	}
	if n := s.core.Backlog(); n < 0 || n > 0 && s.core.Status().Commit == s.applied.last() {
		return nil, fmt.Errorf("backlog: %d bytes with entry %d applied", n, s.applied.last())
	}
	return sent, nil
}

func (s *subject) restart() (err error) {
	s.restarts++
	s.unsynced, s.unapplied, s.leading = nil, nil, 0
	s.written, s.applied, s.confs = s.durable, "", []raftlog.ConfState{s.disk.Conf}
	s.term, s.role = s.disk.Hard.Term, raftlog.RoleUnattached
	s.core, err = raftlog.NewCore(raftlog.CoreConfig{State: s.disk, Machine: s.machine, ReadNonce: s.restarts, Options: s.options})
	if err != nil {
		return fmt.Errorf("no replica fails: %w", err)
	}
	return nil
}

func (s *subject) effects() ([]*pb.Message, error) {
	var e raftlog.Effects
	s.core.Effects(&e)
	if e.Append != nil {
		s.unsynced = append(s.unsynced, e.Append)
		s.written = s.written.with(e.Append.Frame.Entries)
	}
	s.unapplied = append(s.unapplied, e.Apply...)
	for _, read := range e.Reads {
		if read.ID == s.lastRead {
			s.readAt = read.Index
		}
	}
	now := s.core.Status()
	s.term, s.role, s.confs = now.Term, now.Role, s.confs[len(s.confs)-1:]
	if now.Role.IsLeader() && s.leading != now.Term {
		if slices.ContainsFunc(s.elected, func(e logInTerm) bool { return e.term == now.Term }) {
			return nil, fmt.Errorf("election safety: leads term %d a second time", now.Term)
		}
		if !slices.Contains(raftconf.Voters(s.conf()), now.Replica) {
			return nil, fmt.Errorf("learners: leads term %d without being a voter", now.Term)
		}
		s.leading, s.elected = now.Term, append(slices.Clip(s.elected), logInTerm{now.Term, s.written})
	}
	if !s.written.has(s.committed().upTo(min(now.Commit, s.committed().last()))) {
		return nil, fmt.Errorf("committed entries never change: %x became %x", s.committed(), s.written)
	}
	if now.Commit > s.committed().last() {
		s.commits = append(slices.Clip(s.commits), logInTerm{now.Term, s.written.upTo(now.Commit)})
	}
	return e.Send, nil
}

func (s *subject) sync() {
	a := s.unsynced[0]
	s.unsynced = s.unsynced[1:]
	s.disk.Hard, s.durable = a.Frame.Hard, s.durable.with(a.Frame.Entries)
	if entries := a.Frame.Entries; len(entries) > 0 {
		s.disk.Tail = slices.Concat(s.disk.Tail[:entries[0].Index-2], entries)
	}
	s.core.Appended(a.Seq)
}

func (s *subject) apply() error {
	pos := s.disk.Log
	for _, e := range s.unapplied {
		s.applied += shortEntry(e.Term, e.Kind, e.Data)
		pos.LastIndex, pos.LastTerm = e.Index, e.Term
		if e.Conf == nil {
			continue
		}
		if !raftconf.Intersect(s.conf(), *e.Conf) {
			return fmt.Errorf("quorum overlap: %+v follows %+v", *e.Conf, s.conf())
		}
		s.confs = append(slices.Clip(s.confs), *e.Conf)
	}
	if !s.committed().has(s.applied) || !s.durable.has(s.applied) {
		return fmt.Errorf("only committed, durable entries are applied: %x of %x and %x", s.applied, s.committed(), s.durable)
	}
	if s.machine != nil && pos.LastIndex > s.machine.Index {
		s.machine = &raftlog.AppliedState{Index: pos.LastIndex, Conf: s.conf()}
	}
	s.unapplied = nil
	s.core.Applied(pos.LastIndex, pos)
	return nil
}

// checkPair checks the properties that relate replica a to replica b.
func checkPair(a, b *facts) error {
	for _, e := range a.elected {
		if a != b && slices.ContainsFunc(b.elected, func(o logInTerm) bool { return o.term == e.term }) {
			return fmt.Errorf("election safety: two leaders in term %d", e.term)
		}
		for _, c := range b.commits {
			if c.term < e.term && !e.log.has(c.log) {
				return fmt.Errorf("leader completeness: term %d began with %x after %x was committed", e.term, e.log, c.log)
			}
		}
	}
	for _, other := range [...]shortLog{b.written, b.durable} {
		for i := min(a.written.last(), other.last()); i > 1; i-- {
			if a.written.term(i) == other.term(i) && !other.has(a.written.upTo(i)) {
				return fmt.Errorf("log matching: %x and %x", a.written, other)
			}
		}
	}
	if x, y := a.committed(), b.committed(); !x.has(y) && !y.has(x) {
		return fmt.Errorf("voters and learners never diverge: %x and %x are committed", x, y)
	}
	return nil
}

// checkCommit checks a turn in which a replica went from before to after. If it is
// the first to commit an entry, the entry must be of the term that it led, and durable
// on a quorum: on both, in a joint configuration.
func checkCommit(before, after *facts, all []*local) error {
	log := after.committed()
	if slices.ContainsFunc(all, func(l *local) bool { return len(l.committed()) >= len(log) }) {
		return nil
	}
	if term := log.term(log.last()); !before.role.IsLeader() || term != before.term {
		return fmt.Errorf("commit in the current term: an entry of term %d is committed as %v in term %d", term, before.role, before.term)
	}
	holds := func(id raftlog.ReplicaID) bool { return all[id-1].durable.has(log) }
	if !slices.ContainsFunc(before.confs, func(c raftlog.ConfState) bool { return raftconf.Quorum(c, holds) }) {
		return fmt.Errorf("commit on a quorum: %x is not durable on one of %+v", log, before.confs)
	}
	return nil
}
