package groupstate

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/once"
	"github.com/stelelog/stele/storage"
)

// Refusals. A refused command changes nothing.
var (
	ErrNotFound  = &ext.Refusal{Code: 1, Text: "consumer group not found"}
	ErrActive    = &ext.Refusal{Code: 2, Text: "consumer group has members"}
	ErrLimit     = &ext.Refusal{Code: 3, Text: "consumer group limit exceeded"}
	ErrNotMember = &ext.Refusal{Code: 4, Text: "not a member of the consumer group"}
	ErrChanged   = &ext.Refusal{Code: 5, Text: "consumer group changed concurrently"}
	ErrMalformed = &ext.Refusal{Code: 6, Text: "malformed consumer group data"}
)

// An Op is the kind of a Request.
type Op uint8

// Commands are logged; queries are not.
const (
	OpJoin   Op = 1 // add Member; Topics holds the start of topics new to the group
	OpLeave  Op = 2 // remove member ID
	OpCommit Op = 3 // store Commits of member ID
	OpReset  Op = 4 // store the positions in Topics, if the group is at Revision
	OpDelete Op = 5 // delete the group, if it is at Revision
	OpResize Op = 6 // extend Topic to Partitions, or forget it if that is 0

	OpHeartbeat Op = 7 // return the assignment of ID once it differs from Revision
	OpDescribe  Op = 8 // return the group
	OpList      Op = 9 // return all group names

	OpHold      Op = 10 // make Member the proxy for Kafka clients (holder), replacing any other
	OpOverwrite Op = 11 // store the positions in Topics; ID is the holder, or 0 in an empty group

	// These need cluster version 5.
	OpForget  Op = 12 // forget Topic, if no member lists it and the group is at Revision
	OpSummary Op = 13 // return the group's Summary for Member.Node and Member.Process
	OpStore   Op = 14 // OpOverwrite with commit metadata
	OpRestore Op = 15 // OpReset with commit metadata
	OpErase   Op = 16 // remove the positions of the partitions in Topics, if the group is at Revision
	OpPublish Op = 17 // OpHold with Roster and Unlisted, if the holder is ID, or there is none and ID is 0
	OpLoad    Op = 18 // return the group with its Kafka clients, and its topics without partitions

	// This needs cluster version 6.
	OpSeek Op = 19 // OpReset that keeps native members, and renews their grants

	// This needs cluster version 12.
	OpMark Op = 20 // OpCommit for one partition, without a release, that then gives it a Mark
)

// MaxTopics returns the number of topics that op may carry, and let a group grow to.
func (op Op) MaxTopics() int {
	if op >= OpStore && op != OpSeek && op != OpMark {
		return MaxHeldTopics
	}
	return MaxTopics
}

// IsQuery reports whether op leaves the State unchanged.
func (op Op) IsQuery() bool {
	return (op >= OpHeartbeat && op <= OpList) || op == OpSummary || op == OpLoad
}

// IsConditional reports whether op applies only to a group at Request.Revision.
func (op Op) IsConditional() bool {
	return op == OpReset || op == OpDelete || op == OpForget || op == OpRestore || op == OpErase || op == OpSeek
}

// A Request is a command or query. Op determines which fields are used.
type Request struct {
	Op         Op
	Group      string
	ID         MemberID
	Revision   Revision
	Member     Member
	Topics     []Topic
	Commits    []Commit
	Mark       Mark
	Topic      storage.Incarnation
	Partitions uint32
	Roster     *Roster
	Unlisted   []storage.Incarnation
	Ticket     once.Ticket // optional, for a command that IsConditional
}

// A Commit stores a position if the member has owned the partition since revision Grant, and
// optionally releases the partition.
type Commit struct {
	Partition ext.Partition
	Grant     Revision
	Position  ext.Position
	Release   bool
}

// A Response answers a Request.
type Response struct {
	Group  *Group   // nil if unknown (OpDescribe) or unchanged (OpHeartbeat)
	Fenced []uint32 // indices of the Commits whose member had lost the partition
	Names  []string

	Crashes uint32 // at the position of an OpMark
}

// State holds the groups of one coordinator partition.
type State struct {
	History once.History

	revision Revision
	groups   map[string]*Group
	size     int
}

// Group returns a group, or nil. The caller must not change it.
func (s *State) Group(name string) *Group { return s.groups[name] }

// Crowded reports whether the groups take three quarters of the size at which new ones are refused.
func (s *State) Crowded() bool { return s.size >= maxSize/4*3 }

// Groups returns all groups in no particular order.
func (s *State) Groups() iter.Seq[*Group] { return maps.Values(s.groups) }

// View returns the group that answers OpDescribe, OpSummary or OpLoad, or nil. The caller
// must not change it.
func (s *State) View(r Request) *Group {
	g := s.groups[r.Group]
	switch {
	case g == nil:
		return nil
	case r.Op == OpSummary:
		return g.Summary(r.Member.Node, r.Member.Process)
	case r.Op == OpLoad:
		view := g.Summary(0, 0)
		view.Members = g.Members
		view.Roster = g.Roster
		return view
	}
	view := *g
	view.Roster = g.Roster.WithoutClients()
	return &view
}

// Holds implements ext.Machine. Groups do not delay retention.
func (s *State) Holds() []ext.Hold { return nil }

// Apply implements ext.Machine. The result is a Response.
func (s *State) Apply(_ ext.Entry, command []byte) (any, error) {
	r, err := DecodeRequest(command)
	if err != nil {
		return Response{}, err
	}
	if r.Ticket.ID == 0 {
		return s.apply(r)
	}

	if verdict := s.History.Check(r.Ticket, r.Group); verdict != once.Fresh {
		return Response{}, ext.RefusalOf(verdict)
	}
	response, err := s.apply(r)
	s.History.Record(r.Ticket, r.Group, s.History.Revision()+1, err == nil)
	if errors.Is(err, ErrChanged) {
		err = ext.ErrConflict
	}
	return response, err
}

func (s *State) apply(r Request) (_ Response, err error) {
	switch r.Op {
	case OpCommit:
		return Response{Fenced: s.commit(r)}, nil
	case OpMark:
		return s.mark(r), nil
	case OpJoin:
		err = s.join(r)
	case OpLeave:
		err = s.leave(r)
	case OpReset, OpRestore:
		err = s.reset(r)
	case OpSeek:
		err = s.seek(r)
	case OpDelete:
		err = s.delete(r)
	case OpResize:
		err = s.resize(r)
	case OpHold, OpPublish:
		err = s.hold(r)
	case OpOverwrite, OpStore:
		err = s.overwrite(r)
	case OpErase:
		err = s.erase(r)
	case OpForget:
		err = s.forget(r)
	default:
		err = ErrMalformed
	}
	return Response{}, err
}

// draft returns a copy of a group, or a new one, to be changed and stored.
func (s *State) draft(name string) *Group {
	if g := s.groups[name]; g != nil {
		return g.clone()
	}
	return &Group{Name: name}
}

// store rebalances g, a modified copy of a group, and installs it, unless it exceeds a limit.
func (s *State) store(g *Group, limit int) error { return s.storeUpTo(g, limit, MaxTopics) }

func (s *State) storeUpTo(g *Group, limit, topics int) error {
	old := s.groups[g.Name]
	size := s.size - old.size() + g.size()

	// Topics and size are refused only if they grow, so that a group above those limits can still shrink.
	switch {
	case len(g.Members) > MaxMembers:
		return exceeded("members", len(g.Members), MaxMembers)
	case len(g.Topics) > topics && (old == nil || len(g.Topics) > len(old.Topics)):
		return exceeded("topics", len(g.Topics), topics)
	case size > limit && size > s.size:
		return full(size, limit)
	}

	s.groups[g.Name] = g
	s.size = size
	s.revise(g)

	// A partition whose owner is still a member stays with it until it is released.
	members := g.memberIndex()
	g.assign(members)
	for _, t := range g.Topics {
		for i := range t.Slots {
			if slot := &t.Slots[i]; members[slot.Owner] == 0 {
				slot.grant(g.Revision)
			}
		}
	}
	return nil
}

func (s *State) revise(g *Group) {
	s.revision++
	g.Revision = s.revision
}

func exceeded(what string, n, limit int) error {
	return &ext.Refusal{Code: ErrLimit.Code, Text: fmt.Sprintf("%v: %d %s, want at most %d", ErrLimit, n, what, limit)}
}

// full refuses to let the State grow. The cause is usually not the caller's group, so the text says what is.
func full(size, limit int) error {
	const advice = "offsets never expire, so delete the groups that are no longer used, with DeleteGroup or `stele group prune`"
	return &ext.Refusal{Code: ErrLimit.Code, Text: fmt.Sprintf("%v; %s", exceeded("bytes of coordinator state", size, limit), advice)}
}

func (s *State) join(r Request) error {
	if s.groups[r.Group].Member(r.Member.ID) != nil {
		return nil // a retry
	}
	if s.groups[r.Group].Holder() != nil {
		return errMixed
	}

	g := s.draft(r.Group)
	for _, t := range r.Topics {
		if g.Topic(t.Incarnation) == nil {
			g.setPositions(t)
		}
	}
	for _, id := range r.Member.Topics {
		if g.Topic(id) == nil {
			return ErrChanged
		}
	}

	g.Members = append(g.Members, r.Member)
	g.Roster = nil
	limit := maxSize
	if old := s.groups[r.Group]; old != nil && len(old.Topics) == len(g.Topics) {
		limit = 2 * maxSize // a full coordinator must not lock out restarting consumers
	}
	return s.store(g, limit)
}

func (g *Group) setPositions(from Topic) {
	if g.Topic(from.Incarnation) == nil {
		g.Topics = append(g.Topics, Topic{Incarnation: from.Incarnation})
	}
	t := g.Topic(from.Incarnation)
	for _, s := range from.Slots {
		t.grow(s.Index + 1)
		t.Slots[s.Index].move(s.Position, s.Metadata)
	}
}

func (s *State) leave(r Request) error {
	if s.groups[r.Group].Member(r.ID) == nil {
		return nil
	}
	if g := s.groups[r.Group]; g.Holder() != nil && len(g.Topics) == 0 && g.Roster == nil { // nothing was ever committed
		s.size -= g.size()
		delete(s.groups, r.Group)
		return nil
	}

	g := s.draft(r.Group)
	g.Members = slices.DeleteFunc(slices.Clone(g.Members), func(m Member) bool { return m.ID == r.ID })
	g.setRoster(g.Roster.WithoutClients())
	return s.store(g, maxSize)
}

func (s *State) commit(r Request) (fenced []uint32) {
	g := s.groups[r.Group]
	for i, c := range r.Commits {
		var slot *Slot
		if t := g.Topic(c.Partition.Incarnation); t != nil && c.Partition.Index < uint32(len(t.Slots)) {
			slot = &t.Slots[c.Partition.Index]
		}
		if slot == nil || slot.Owner != r.ID || slot.Grant != c.Grant {
			fenced = append(fenced, uint32(i))
			continue
		}

		// A late commit must not move the position back.
		if slot.Position.Before(c.Position) {
			slot.move(c.Position, "")
		}
		if c.Release {
			slot.Busy = false // its owner is alive
			s.revise(g)
			slot.grant(g.Revision)
		}
	}
	return fenced
}

// idle checks the precondition of OpReset and OpDelete. The revision keeps a
// delayed duplicate from undoing later progress.
func (g *Group) idle(at Revision) error {
	switch {
	case len(g.Members) > 0:
		return ErrActive
	case g.Revision != at:
		return ErrChanged
	}
	return nil
}

func (s *State) reset(r Request) error {
	g := s.draft(r.Group)
	if err := g.idle(r.Revision); err != nil {
		return err
	}
	if err := s.admitMetadata(r); err != nil {
		return err
	}
	for _, t := range r.Topics {
		g.setPositions(t)
	}
	return s.storeUpTo(g, maxSize, r.Op.MaxTopics())
}

// seek renews the grants of the partitions that it moves, which fences what their owners have read.
func (s *State) seek(r Request) error {
	g := s.draft(r.Group)
	switch {
	case g.Holder() != nil:
		return ErrActive
	case g.Revision != r.Revision:
		return ErrChanged
	}

	for _, t := range r.Topics {
		g.setPositions(t)
	}
	if err := s.store(g, maxSize); err != nil {
		return err
	}

	// This follows store, which gives the group its new revision.
	for _, t := range r.Topics {
		slots := g.Topic(t.Incarnation).Slots
		for _, moved := range t.Slots {
			if slot := &slots[moved.Index]; slot.Owner != 0 {
				slot.Grant = g.Revision
			}
		}
	}
	return nil
}

func (s *State) delete(r Request) error {
	g := s.groups[r.Group]
	if g == nil {
		return nil
	}
	if err := g.idle(r.Revision); err != nil {
		return err
	}
	s.size -= g.size()
	delete(s.groups, r.Group)
	return nil
}

func (s *State) resize(r Request) error {
	if s.groups[r.Group].Topic(r.Topic) == nil {
		return nil
	}
	g := s.draft(r.Group)
	if r.Partitions == 0 {
		g.Topics = slices.DeleteFunc(g.Topics, func(t Topic) bool { return t.Incarnation == r.Topic })
	} else {
		g.Topic(r.Topic).grow(r.Partitions)
	}
	return s.store(g, 2*maxSize)
}

func (s *State) forget(r Request) error {
	switch g := s.groups[r.Group]; {
	case g == nil:
		return ErrNotFound
	case g.Topic(r.Topic) == nil:
		return nil
	case len(g.Members) > 0 && !g.Unlisted(r.Topic):
		return ErrActive
	case g.Revision != r.Revision:
		return ErrChanged
	}
	return s.resize(Request{Group: r.Group, Topic: r.Topic})
}
