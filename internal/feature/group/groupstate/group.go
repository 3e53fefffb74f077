// Package groupstate is the replicated state machine of consumer groups.
//
// Each partition has a target, the member that should consume it, and an owner,
// the member that may. Membership changes move only targets. A partition is granted
// to its target once it has no owner, that is, after the owner released it or left.
// Every grant has a number that is never reused, and a commit must quote it.
package groupstate

import (
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

// Limits. Replicas must agree on them, so changing one needs a cluster version.
const (
	MaxMembers = 1000 // per group
	MaxTopics  = 256  // per group; see also MaxHeldTopics
	MaxName    = 179  // bytes
	// MaxGroupName is in bytes.
	MaxGroupName = 255

	// maxSize bounds the sum of Group.size in one State. Members and added
	// partitions of existing groups may take as much again.
	maxSize = 4 << 20
)

// GroupNameRule describes the names that ValidGroupName accepts.
const GroupNameRule = "1 to 255 bytes of UTF-8 without control characters, and neither . nor .."

// ValidGroupName reports whether a group may have a name.
func ValidGroupName(name string) bool {
	return name != "" && name != "." && name != ".." && len(name) <= MaxGroupName &&
		utf8.ValidString(name) && !strings.ContainsFunc(name, unicode.IsControl)
}

// A MemberID identifies one session of a consumer. Zero means none.
type MemberID uint64

// A Revision numbers the membership and ownership changes of a State.
type Revision uint64

// A Group is a consumer group. Members and Topics are in order of arrival.
type Group struct {
	Name     string
	Revision Revision // of the last change other than a plain commit
	Members  []Member
	Topics   []Topic
	Roster   *Roster // nil unless the latest members were Kafka clients and were stored
}

// A Member is a consumer in a group. It is immutable.
type Member struct {
	ID      MemberID
	Name    string
	Node    storage.NodeID
	Process uint64 // distinguishes restarts of Node
	Timeout time.Duration
	Topics  []storage.Incarnation
}

// A Topic is a group's state for one incarnation of a topic.
type Topic struct {
	Incarnation storage.Incarnation
	Slots       []Slot // by index; a subset in requests and assignments
	Unlisted    bool   // none of the group's Kafka clients subscribes to it
}

// A Slot is a group's state for one partition.
type Slot struct {
	Index    uint32
	Owner    MemberID
	Target   MemberID // the member that is to have the partition, or 0; if it differs, Owner must release it
	Grant    Revision // when Owner received the partition; 0 without an owner
	Position ext.Position
	Metadata string // committed with Position

	// See crashes.go. Responses leave these out.
	Crashes uint32 // at Position
	Busy    bool
}

// Committed reports whether anything was committed to s.
func (s Slot) Committed() bool { return !s.Position.IsOldest() || s.Metadata != "" }

func (s *Slot) move(to ext.Position, metadata string) {
	s.Position = to
	s.Metadata = metadata
	s.Crashes = 0
	s.Busy = false
}

// Member returns a member, or nil. g may be nil.
func (g *Group) Member(id MemberID) *Member {
	if g != nil {
		for i := range g.Members {
			if g.Members[i].ID == id {
				return &g.Members[i]
			}
		}
	}
	return nil
}

// Topic returns a topic, or nil. g may be nil.
func (g *Group) Topic(id storage.Incarnation) *Topic {
	if g != nil {
		for i := range g.Topics {
			if g.Topics[i].Incarnation == id {
				return &g.Topics[i]
			}
		}
	}
	return nil
}

// Assignment returns a copy of g with no members and only the partitions that id owns.
func (g *Group) Assignment(id MemberID) *Group {
	a := &Group{Revision: g.Revision}
	for _, t := range g.Topics {
		owned := Topic{Incarnation: t.Incarnation}
		for _, s := range t.Slots {
			if s.Owner == id {
				s.Metadata = ""
				owned.Slots = append(owned.Slots, s)
			}
		}
		a.Topics = append(a.Topics, owned)
	}
	return a
}

// Abandoned reports whether an earlier process of a node left m behind. A member that stands for
// stored Kafka clients (Roster) does not count, because those clients outlive the process.
func (g *Group) Abandoned(m *Member, node storage.NodeID, process uint64) bool {
	return m.Node == node && m.Process != process && g.Roster == nil
}

// Summary returns what a joining member needs to know of g: its topics without their partitions,
// and the members that earlier processes of its node left behind. g may be nil.
func (g *Group) Summary(node storage.NodeID, process uint64) *Group {
	if g == nil {
		return nil
	}
	s := &Group{Name: g.Name, Revision: g.Revision}
	for i := range g.Members {
		if m := &g.Members[i]; g.Abandoned(m, node, process) {
			s.Members = append(s.Members, *m)
		}
	}
	for _, t := range g.Topics {
		s.Topics = append(s.Topics, Topic{Incarnation: t.Incarnation})
	}
	return s
}

// Unlisted reports whether g has members, and none of them is known to consume a topic.
func (g *Group) Unlisted(id storage.Incarnation) bool {
	if g.Holder() != nil {
		t := g.Topic(id)
		return t != nil && t.Unlisted
	}
	return len(g.Members) > 0 && !slices.ContainsFunc(g.Members, func(m Member) bool { return slices.Contains(m.Topics, id) })
}

// clone returns a copy that shares the members, which may be appended to but not changed.
func (g *Group) clone() *Group {
	c := &Group{g.Name, g.Revision, g.Members, slices.Clone(g.Topics), g.Roster}
	for i := range c.Topics {
		c.Topics[i].Slots = slices.Clone(c.Topics[i].Slots)
	}
	return c
}

// size bounds the encoding of g, whatever is committed later, and approximates its memory, apart
// from Kafka clients and commit metadata. g may be nil.
func (g *Group) size() int {
	if g == nil {
		return 0
	}
	n := 128 + len(g.Name)
	if r := g.Roster; r != nil {
		n += 32 + len(r.ProtocolType) + len(r.Protocol)
	}
	for _, m := range g.Members {
		n += 80 + len(m.Name) + 16*len(m.Topics)
	}
	for _, t := range g.Topics {
		n += 40 + 64*len(t.Slots)
	}
	return n
}

// ReadsAll reports whether the group is known to read every partition of t. A Kafka client may assign
// itself only some. Its commits never have a guard.
func (g *Group) ReadsAll(t *Topic) bool {
	if g.Roster != nil || g.Holder() != nil {
		return false
	}

	var guardedOffset, unguardedOffset, limited bool
	for _, s := range t.Slots {
		switch {
		case s.Position.IsOldest():
			limited = limited || s.Position.Guard != 0
		case s.Position.Guard != 0:
			guardedOffset = true
		default:
			unguardedOffset = true
		}
	}
	return guardedOffset || (limited && !unguardedOffset)
}

// grow extends t to n partitions. New ones have no offset.
func (t *Topic) grow(n uint32) {
	for i := uint32(len(t.Slots)); i < n; i++ {
		t.Slots = append(t.Slots, Slot{Index: i, Position: ext.Oldest()})
	}
}

// grant makes the member that should consume the partition (Target), if any, its owner as of
// revision r. The previous owner loses it.
func (s *Slot) grant(r Revision) {
	if s.Busy {
		s.Crashes = min(s.Crashes+1, maxCrashes)
		s.Busy = false
	}

	s.Owner = s.Target
	s.Grant = 0
	if s.Owner != 0 {
		s.Grant = r
	}
}
