package groupstate

import (
	"slices"

	"github.com/stelelog/stele/topic/internal/ext"
)

// A group whose consumers assign partitions among themselves, as Kafka clients do, has a single
// member without topics: its holder. The holder represents all of those consumers, keeps other
// members out, and may commit any offset. It takes a new ID whenever partitions move, which
// fences the commits that are still in flight.

var errMixed = &ext.Refusal{Code: ErrActive.Code, Text: "consumer group cannot have both Kafka and native members"}

// Holder returns the group's holder, or nil. g may be nil.
func (g *Group) Holder() *Member {
	if g == nil || len(g.Members) != 1 || len(g.Members[0].Topics) > 0 {
		return nil
	}
	return &g.Members[0]
}

func (s *State) hold(r Request) error {
	g := s.draft(r.Group)
	switch {
	case len(r.Member.Topics) > 0:
		return ErrMalformed
	case len(g.Members) > 0 && g.Holder() == nil:
		return errMixed
	}
	g.Members = []Member{r.Member}
	if s.groups[r.Group] == nil {
		return s.store(g, maxSize)
	}
	return s.store(g, 2*maxSize) // as for join
}

func (s *State) overwrite(r Request) error {
	g := s.groups[r.Group]
	switch holder := g.Holder(); {
	case r.ID == 0 && g != nil && len(g.Members) > 0:
		return ErrActive
	case r.ID != 0 && (holder == nil || holder.ID != r.ID):
		return ErrNotMember
	}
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
		return s.store(g, maxSize)
	}
	return nil
}
