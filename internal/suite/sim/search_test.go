//go:build integration

package sim

import (
	"errors"
	"fmt"
	"hash/maphash"
	"reflect"
	"slices"
	"strings"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/testkit/raftconf"
	"github.com/stelelog/stele/raftlog"
)

// This file is a breadth-first search over the states of three to five real raftlog.Cores.
//
// A move gives one input to one replica: a message in flight, a tick, a finished sync,
// finished application, or a crash. The replica then does one of three things: it
// waits for more input in the same turn, ends the turn, or also finishes its syncs and
// applies its entries. A message that is never delivered is lost, so every partition
// is covered. Others cannot see into a turn, so only one turn is open at a time.
//
// A replica is a deterministic automaton, and its transitions are computed once.
// States are identified by 64-bit hashes.

// local is one state of one replica.
type local struct {
	facts
	hash   uint64
	parent *local // reaches this state with input via
	via    input
	image  image // saved when first needed
	edges  []edge
}

type edge struct {
	in   input
	to   *local
	sent []uint16
}

// maxReplicas is the size of the largest group that can be searched.
const maxReplicas = 5

// state is a state of the group.
type state struct {
	replicas [maxReplicas]*local        // nil beyond the size of the group
	floors   [maxReplicas]raftlog.Index // what was committed when each replica's last read began
	network  string                     // sorted ids of the messages in flight, as runes
	open     int                        // 1 + the replica whose turn has not ended, or 0
	faults   int                        // crashes and duplicated messages so far
}

// members returns the states of the replicas that exist.
func (st *state) members() []*local {
	if n := slices.Index(st.replicas[:], nil); n >= 0 {
		return st.replicas[:n]
	}
	return st.replicas[:]
}

// committed returns the highest index that any replica has known to be committed.
func (st *state) committed() (index raftlog.Index) {
	for _, l := range st.members() {
		index = max(index, l.committed().last())
	}
	return index
}

type ending uint8

const (
	keepOpen ending = iota
	endTurn
	settle
)

type move struct {
	replica   uint8
	in        input
	duplicate bool // the message stays in flight
	then      ending
}

// visit is a state and how the search got there.
type visit struct {
	state
	from *visit
	move move
}

type search struct {
	subjects   [maxReplicas]*subject
	locals     map[uint64]*local
	messages   []*pb.Message
	messageIDs map[uint64]uint16
	calls      []func(*raftlog.Core)
	seed       maphash.Seed
	seen       map[uint64]struct{}
	recovered  map[uint64]struct{} // states from which the group is known to recover
	violation  error               // the first
	at         *visit              // where it was found
}

func newSearch(sc scenario) (*search, state) {
	s := &search{
		locals: map[uint64]*local{}, messageIDs: map[uint64]uint16{},
		seed: maphash.MakeSeed(), seen: map[uint64]struct{}{}, recovered: map[uint64]struct{}{},
	}
	var start state
	for r := range raftconf.Everyone(sc.conf) {
		s.subjects[r] = newSubject(raftlog.ReplicaID(r+1), sc)
		_, err := s.subjects[r].take(inCrash, nil, nil)
		s.fail(err)
		start.replicas[r] = s.intern(r, nil, input{})
		start.replicas[r].image.save(reflect.ValueOf(s.subjects[r]))
	}
	return s, start
}

func (s *search) fail(err error) {
	if s.violation == nil {
		s.violation = err
	}
}

// intern returns the present state of replica r.
func (s *search) intern(r int, parent *local, via input) *local {
	hash := fingerprint(1, reflect.ValueOf(s.subjects[r]))
	if s.locals[hash] == nil {
		s.locals[hash] = &local{facts: s.subjects[r].facts, hash: hash, parent: parent, via: via}
	}
	return s.locals[hash]
}

func (s *search) messageID(m *pb.Message) uint16 {
	hash := fingerprint(1, reflect.ValueOf(m))
	id, ok := s.messageIDs[hash]
	if !ok {
		id = uint16(len(s.messages))
		s.messageIDs[hash], s.messages = id, append(s.messages, m)
	}
	return id
}

// run puts replica r into state l and gives it an input.
func (s *search) run(r int, l *local, in input) ([]*pb.Message, error) {
	if l.image != nil {
		l.image.restore()
	} else {
		_, _ = s.run(r, l.parent, l.via)
		if s.intern(r, nil, in) != l {
			panic("sim: a replica is not deterministic, or was not restored")
		}
		l.image.save(reflect.ValueOf(s.subjects[r]))
	}
	switch in.kind {
	case inMessage:
		return s.subjects[r].take(in.kind, s.messages[in.id], nil)
	case inCall:
		return s.subjects[r].take(in.kind, nil, s.calls[in.id])
	}
	return s.subjects[r].take(in.kind, nil, nil)
}

func (s *search) transition(r int, l *local, in input) edge {
	for _, e := range l.edges {
		if e.in == in {
			return e
		}
	}
	sent, err := s.run(r, l, in)
	if err != nil {
		s.fail(fmt.Errorf("replica %d: %w", r+1, err))
		return edge{to: l}
	}
	e := edge{in: in, to: s.intern(r, l, in)}
	for _, m := range sent {
		e.sent = append(e.sent, s.messageID(m))
	}
	l.edges = append(l.edges, e)
	return e
}

// step gives replica r an input and checks the result.
func (s *search) step(st state, r int, in input) state {
	before := st.replicas[r]
	e := s.transition(r, before, in)
	if in.kind == inEffects {
		s.fail(checkCommit(&before.facts, &e.to.facts, st.members()))
	}
	if in.kind == inRead {
		st.floors[r] = st.committed()
	}
	if at := e.to.readAt; at != 0 && at < st.floors[r] {
		s.fail(fmt.Errorf("%w: replica %d reads at %d, but %d was committed before", errStaleRead, r+1, at, st.floors[r]))
	}

	st.replicas[r], st.open = e.to, 0
	if in.kind != inEffects && e.to.hasEffects {
		st.open = r + 1
	}
	if !e.to.sameHistory(&before.facts) {
		for _, other := range st.members() {
			s.fail(checkPair(&e.to.facts, &other.facts))
			s.fail(checkPair(&other.facts, &e.to.facts))
		}
	}
	if len(e.sent) > 0 {
		ids := []rune(st.network)
		for _, id := range e.sent {
			ids = append(ids, rune(id))
		}
		slices.Sort(ids)
		st.network = string(slices.Compact(ids))
	}
	return st
}

// pending returns what a replica does next without outside input.
func (l *local) pending() (in input, ok bool) {
	switch {
	case l.hasEffects:
		return input{kind: inEffects}, true
	case l.canSync:
		return input{kind: inSync}, true
	}
	return input{kind: inApply}, l.canApply
}

func (s *search) play(st state, m move) state {
	r := int(m.replica)
	if m.duplicate || m.in.kind == inCrash {
		st.faults++
	} else if m.in.kind == inMessage {
		st.network = strings.Replace(st.network, string(rune(m.in.id)), "", 1)
	}
	st = s.step(st, r, m.in)
	if m.then == endTurn && st.open != 0 {
		st = s.step(st, r, input{kind: inEffects})
	}
	for m.then == settle && s.violation == nil {
		in, ok := st.replicas[r].pending()
		if !ok {
			break
		}
		st = s.step(st, r, in)
	}
	return st
}

func (s *search) delivery(id rune) move {
	return move{replica: uint8(s.messages[id].GetTo() - 1), in: input{inMessage, uint16(id)}}
}

// moves appends the moves that are possible in st, without their endings.
func (s *search) moves(all []move, st state, maxFaults int) []move {
	add := func(m move, possible bool) {
		if possible && (st.open == 0 || st.open == int(m.replica)+1) {
			all = append(all, m)
		}
	}
	for _, id := range st.network {
		m := s.delivery(id)
		add(m, true)
		m.duplicate = true
		add(m, st.faults < maxFaults)
	}
	for r, l := range st.members() {
		for kind, possible := range [...]bool{
			inEffects: l.hasEffects, inTick: true, inSync: l.canSync, inApply: l.canApply, inCrash: st.faults < maxFaults,
		} {
			add(move{replica: uint8(r), in: input{kind: inputKind(kind)}}, possible)
		}
	}
	return all
}

// add adds st to a set and reports whether it is new.
func (s *search) add(set map[uint64]struct{}, st state) bool {
	n := len(set)
	set[maphash.Comparable(s.seed, st)] = struct{}{}
	return len(set) > n
}

// bound limits a search.
type bound struct {
	depth    int // moves from a starting state
	faults   int // crashes and duplicated messages among them
	recovery int // depth up to which reads and recovery are checked
}

// explore visits every state within b of the given ones, until it finds a violation.
// The group must be able to recover with a leader in minTerm or later.
func (s *search) explore(level []*visit, b bound, minTerm raftlog.Term) {
	level = slices.DeleteFunc(level, func(v *visit) bool { return !s.add(s.seen, v.state) })
	var moves []move
	for depth := 0; len(level) > 0 && s.violation == nil; depth++ {
		var next []*visit
		for _, v := range level {
			if depth <= b.recovery {
				if s.checkReads(v); s.violation != nil {
					return
				}
				s.checkRecovery(v.state, minTerm)
				if s.violation != nil {
					s.violation, s.at = fmt.Errorf("after the faults ended: %w", s.violation), v
					return
				}
			}
			moves = s.moves(moves[:0], v.state, b.faults)
			for _, m := range moves {
				last := depth+1 == b.depth
				for m.then = range settle + 1 {
					if last && (m.duplicate || m.then != settle) {
						continue // the same checks run on the way to settle
					}
					st := s.play(v.state, m)
					if s.violation != nil {
						s.at = &visit{st, v, m}
						return
					}
					if s.add(s.seen, st) && !last {
						next = append(next, &visit{st, v, m})
					}
				}
			}
		}
		level = next
	}
}

// nextFair returns the next move of a schedule without faults or ticks that delivers
// the messages for which pass returns true.
func (s *search) nextFair(st state, pass func(*pb.Message) bool) (move, bool) {
	for r, l := range st.members() {
		if in, ok := l.pending(); ok && (st.open == 0 || st.open == r+1) {
			return move{replica: uint8(r), in: in, then: endTurn}, true
		}
	}
	for _, id := range st.network {
		m := s.delivery(id)
		if pass(s.messages[id]) {
			m.then = endTurn
			return m, true
		}
	}
	return move{}, false
}

func everything(*pb.Message) bool { return true }

var errStaleRead = errors.New("linearizable reads")

// checkReads lets each replica in turn begin a read in the state of v, and delivers only what
// can confirm a read. Any other message might bring a deposed or new leader up to date.
func (s *search) checkReads(v *visit) {
	for r := range v.members() {
		at := v
		play := func(m move) { at = &visit{s.play(at.state, m), at, m} }

		if at.open != 0 {
			play(move{replica: uint8(at.open - 1), in: input{kind: inEffects}, then: endTurn})
		}
		play(move{replica: uint8(r), in: input{kind: inRead}, then: endTurn})
		for m, ok := s.nextFair(at.state, confirmsRead); ok && s.violation == nil; m, ok = s.nextFair(at.state, confirmsRead) {
			play(m)
		}

		if s.violation != nil {
			s.at = at
			return
		}
	}
}

func confirmsRead(m *pb.Message) bool {
	switch m.GetType() {
	case pb.MsgReadIndex, pb.MsgReadIndexResp:
		return true
	case pb.MsgHeartbeat, pb.MsgHeartbeatResp:
		return len(m.GetContext()) > 0
	}
	return false
}

// checkRecovery runs a fair schedule from st, in which the replicas take turns to tick.
func (s *search) checkRecovery(st state, minTerm raftlog.Term) {
	const maxTicks = 60
	st.faults = 0
	for tick := range maxTicks {
		for m, ok := s.nextFair(st, everything); ok && s.violation == nil; m, ok = s.nextFair(st, everything) {
			if st = s.play(st, m); tick == 0 && !s.add(s.recovered, st) {
				return
			}
		}
		if s.violation != nil || healthy(st, minTerm) {
			return
		}
		st = s.play(st, move{replica: uint8(tick % len(st.members())), in: input{kind: inTick}, then: endTurn})
	}
	s.fail(errors.New("recovery: no leader with all members up to date"))
}

// healthy reports whether there is a leader in minTerm or later, outside a joint
// configuration, whose log all members have applied.
func healthy(st state, minTerm raftlog.Term) bool {
	return slices.ContainsFunc(st.members(), func(l *local) bool {
		return l.role == raftlog.RoleLeaderActive && l.term >= minTerm && len(l.conf().VotersOutgoing) == 0 &&
			!slices.ContainsFunc(raftconf.Everyone(l.conf()), func(id raftlog.ReplicaID) bool {
				return st.replicas[id-1].applied != l.written || st.replicas[id-1].term != l.term
			})
	})
}

// trace describes the moves that led to v.
func (s *search) trace(v *visit) string {
	if v == nil || v.from == nil {
		return ""
	}
	m := v.move
	what := [...]string{"effects", "", "tick", "sync", "apply", "crash", "call", "read"}[m.in.kind]
	if m.in.kind == inMessage {
		what = raft.DescribeMessage(s.messages[m.in.id], func([]byte) string { return "" })
	}
	if m.duplicate {
		what += " (a copy)"
	}
	then := [...]string{keepOpen: ", and in the same turn", endTurn: "", settle: ", then all syncs and applies"}[m.then]
	return fmt.Sprintf("%s  replica %d: %s%s\n", s.trace(v.from), m.replica+1, what, then)
}
