package groupstate

import (
	"slices"
	"time"

	"github.com/stelelog/stele/internal/engine/ext"
)

// A group whose consumers assign partitions among themselves, as Kafka clients do, has a single
// member without topics: its holder. The holder stands for all of them, keeps other members out,
// and may store any position. It takes a new ID whenever partitions move, which fences the commits
// that are still in flight.

// Limits of the commands that need cluster version 5.
const (
	MaxHeldTopics = 4096    // per group
	MaxMetadata   = 4096    // bytes of commit metadata per partition
	MaxProtocol   = 255     // bytes in a protocol's name or type
	MaxRoster     = 2 << 20 // bytes of a group's Kafka clients (Roster.Size)

	// These limit the bytes of commit metadata and of Kafka client lists (rosters), summed over all
	// groups of a State. They apply in addition to maxSize.
	maxAllMetadata = 3 << 20
	maxAllRosters  = 4 << 20
)

// A Roster is the membership of a group of Kafka clients, stored so that another server can take
// over as their proxy member (holder). It is immutable. When the holder leaves, only ProtocolType
// and Generation remain.
type Roster struct {
	ProtocolType string
	Generation   uint32
	Protocol     string
	Stable       bool     // the clients have their assignments
	Clients      []Client // the first is the leader
}

// A Client is one of the Kafka consumers in a group.
type Client struct {
	ID, Instance, Name, Host         string
	SessionTimeout, RebalanceTimeout time.Duration
	Protocols                        []Protocol // in order of preference
	Assignment                       []byte
}

// A Protocol is a way to assign partitions, with a client's input to it.
type Protocol struct {
	Name     string
	Metadata []byte
}

// Size bounds the encoding of c, and approximates its memory.
func (c *Client) Size() int {
	n := 128 + len(c.ID) + len(c.Instance) + len(c.Name) + len(c.Host) + len(c.Assignment)
	for _, p := range c.Protocols {
		n += 40 + len(p.Name) + len(p.Metadata)
	}
	return n
}

// Size returns the sum of the clients' sizes. r may be nil.
func (r *Roster) Size() (n int) {
	if r != nil {
		for i := range r.Clients {
			n += r.Clients[i].Size()
		}
	}
	return n
}

// WithoutClients returns the part of r that is kept when the group becomes empty. r may be nil.
func (r *Roster) WithoutClients() *Roster {
	if r == nil {
		return nil
	}
	return &Roster{ProtocolType: r.ProtocolType, Generation: r.Generation}
}

var errMixed = &ext.Refusal{Code: ErrActive.Code, Text: "consumer group cannot have both Kafka and native members"}

// Holder returns the single member that stands for all Kafka clients of g, or nil. g may be nil.
func (g *Group) Holder() *Member {
	if g == nil || len(g.Members) != 1 || len(g.Members[0].Topics) > 0 {
		return nil
	}
	return &g.Members[0]
}

// setRoster replaces the Kafka membership of g, which must be a private copy, and clears Unlisted
// on all its topics.
func (g *Group) setRoster(r *Roster) {
	g.Roster = r
	for i := range g.Topics {
		g.Topics[i].Unlisted = false
	}
}

// hold applies OpHold and OpPublish, which install the member that stands for a group's Kafka
// clients.
func (s *State) hold(r Request) error {
	g := s.draft(r.Group)
	var holder MemberID
	if m := g.Holder(); m != nil {
		holder = m.ID
	}
	switch {
	case len(r.Member.Topics) > 0:
		return ErrMalformed
	case len(g.Members) > 0 && holder == 0:
		return errMixed
	case r.Op == OpPublish && holder == r.Member.ID: // a retry of a command that was already applied
		return nil
	case r.Op == OpPublish && holder != r.ID:
		return ErrNotMember
	}

	size := r.Roster.Size()
	if size > MaxRoster {
		return exceeded("bytes of members", size, MaxRoster)
	}
	rosterSize := func(g *Group) int { return g.Roster.Size() }
	if err := s.admit("bytes of members", size-g.Roster.Size(), maxAllRosters, rosterSize); err != nil {
		return err
	}

	g.Members = []Member{r.Member}
	g.setRoster(r.Roster)
	for _, id := range r.Unlisted {
		if t := g.Topic(id); t != nil {
			t.Unlisted = true
		}
	}
	if s.groups[r.Group] == nil {
		return s.store(g, maxSize)
	}
	return s.store(g, 2*maxSize) // a full coordinator must not lock out existing groups
}

// admit checks that the sum of size over all groups has room to grow by n.
func (s *State) admit(what string, n, limit int, size func(*Group) int) error {
	if n <= 0 {
		return nil
	}
	for _, g := range s.groups {
		n += size(g)
	}
	if n > limit {
		return exceeded(what, n, limit)
	}
	return nil
}

// admitMetadata checks that the commit metadata in r.Topics fits within the State's limit.
func (s *State) admitMetadata(r Request) error {
	n := 0
	for _, t := range r.Topics {
		stored := s.groups[r.Group].Topic(t.Incarnation)
		for _, slot := range t.Slots {
			n += max(len(slot.Metadata)-len(stored.slot(slot.Index).Metadata), 0)
		}
	}
	return s.admit("bytes of commit metadata", n, maxAllMetadata, (*Group).metadataSize)
}

func (g *Group) metadataSize() (n int) {
	for _, t := range g.Topics {
		for i := range t.Slots {
			n += len(t.Slots[i].Metadata)
		}
	}
	return n
}

// slot returns a copy of the group's state for a partition, or the zero Slot. t may be nil.
func (t *Topic) slot(index uint32) Slot {
	if t == nil || uint(index) >= uint(len(t.Slots)) {
		return Slot{}
	}
	return t.Slots[index]
}

// overwrite applies OpOverwrite and OpStore.
func (s *State) overwrite(r Request) error {
	g := s.groups[r.Group]
	switch holder := g.Holder(); {
	case r.ID == 0 && g != nil && len(g.Members) > 0:
		return ErrActive
	case r.ID != 0 && (holder == nil || holder.ID != r.ID):
		return ErrNotMember
	}

	if err := s.admitMetadata(r); err != nil {
		return err
	}

	// The holder's commits to known partitions are stored in place. Any other change works on
	// a copy, since it may exceed a limit and must then change nothing.
	grows := r.ID == 0 || slices.ContainsFunc(r.Topics, func(t Topic) bool {
		stored := g.Topic(t.Incarnation)
		return stored == nil || slices.ContainsFunc(t.Slots, func(s Slot) bool { return uint(s.Index) >= uint(len(stored.Slots)) })
	})
	if grows {
		g = s.draft(r.Group)
	}

	for _, t := range r.Topics {
		g.setPositions(t)
	}
	if grows {
		return s.storeUpTo(g, maxSize, r.Op.MaxTopics())
	}
	return nil
}

// erase removes committed positions, and the topics that have none left.
func (s *State) erase(r Request) error {
	g := s.draft(r.Group)
	switch {
	case s.groups[r.Group] == nil:
		return ErrNotFound
	case g.Revision != r.Revision:
		return ErrChanged
	}

	for _, t := range r.Topics {
		stored := g.Topic(t.Incarnation)
		if stored == nil {
			continue
		}
		if len(g.Members) > 0 && g.Holder() == nil && !g.Unlisted(t.Incarnation) { // for Kafka clients, their server checks this
			return ErrActive
		}

		for _, slot := range t.Slots {
			if uint(slot.Index) < uint(len(stored.Slots)) {
				stored.Slots[slot.Index].move(ext.Oldest(), "")
			}
		}
		if !slices.ContainsFunc(stored.Slots, Slot.Committed) {
			g.Topics = slices.DeleteFunc(g.Topics, func(other Topic) bool { return other.Incarnation == t.Incarnation })
		}
	}
	return s.store(g, maxSize)
}
