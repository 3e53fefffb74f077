package groupstate

import (
	"cmp"
	"slices"
)

// A share is the set of one topic's partitions that one member should consume.
type share struct {
	member MemberID
	slots  *[]*Slot // nil until it has any, as most members of a large group never do
	total  *int     // the member's partitions in all topics
}

func (h *share) size() int {
	if h.slots == nil {
		return 0
	}
	return len(*h.slots)
}

func compareShares(a, b *share) int {
	return cmp.Or(cmp.Compare(a.size(), b.size()), cmp.Compare(*a.total, *b.total))
}

func (h *share) push(s *Slot) {
	if h.slots == nil {
		h.slots = new([]*Slot)
	}
	s.Target = h.member
	*h.slots = append(*h.slots, s)
	*h.total++
}

func (h *share) pop() *Slot {
	s := (*h.slots)[h.size()-1]
	*h.slots = (*h.slots)[:h.size()-1]
	*h.total--
	return s
}

// assign updates each partition's target, the member that should consume it. It spreads each topic
// evenly over its subscribers, gives remainders to the members with the fewest partitions overall,
// and moves a partition only to improve one of these two balances.
//
// Every replica runs it, so its results are part of the command format.
func (g *Group) assign(members map[MemberID]int) {
	totals := make([]int, len(g.Members))
	shares := make([][]*share, len(g.Topics))
	for i := range g.Topics {
		shares[i] = g.shares(&g.Topics[i], members, totals)
	}
	for i, t := range g.Topics {
		for j := range t.Slots {
			if t.Slots[j].Target == 0 && len(shares[i]) > 0 {
				slices.MinFunc(shares[i], compareShares).push(&t.Slots[j])
			}
		}
	}
	// Topics are evened out before totals, so that no move has to be undone.
	for _, of := range shares {
		for evenTopic(of) {
		}
	}
	for moved := true; moved; {
		moved = false
		for _, of := range shares {
			moved = evenTotals(of) || moved
		}
	}
}

// memberIndex maps the members that own a partition or are to receive one to their positions in
// g.Members, counted from 1. Other IDs map to 0.
func (g *Group) memberIndex() map[MemberID]int {
	index := map[MemberID]int{}
	for _, t := range g.Topics {
		for i := range t.Slots {
			index[t.Slots[i].Owner] = 0
			index[t.Slots[i].Target] = 0
		}
	}

	for i := range g.Members {
		if _, used := index[g.Members[i].ID]; used {
			index[g.Members[i].ID] = i + 1
		}
	}
	return index
}

// shares returns the partitions of t that are assigned to each subscriber. It unassigns the
// partitions of members that have left.
func (g *Group) shares(t *Topic, members map[MemberID]int, totals []int) []*share {
	all := make([]*share, 0, len(g.Members))
	byMember := make([]share, len(g.Members)+1)
	for i := range g.Members {
		if m := &g.Members[i]; slices.Contains(m.Topics, t.Incarnation) {
			byMember[i+1] = share{member: m.ID, total: &totals[i]}
			all = append(all, &byMember[i+1])
		}
	}
	// Partitions that are changing owner anyway are pushed last, so that they are the first to
	// be reassigned.
	for _, moving := range []bool{false, true} {
		for i := range t.Slots {
			s := &t.Slots[i]
			if h := &byMember[members[s.Target]]; h.member == 0 {
				s.Target = 0
			} else if moving == (s.Owner != s.Target) {
				h.push(s)
			}
		}
	}
	return all
}

// evenTopic reassigns one partition if two members' shares of a topic differ by more than one.
func evenTopic(shares []*share) bool {
	return move(shares, func(from, to *share) bool { return from.size() > to.size()+1 })
}

// evenTotals reassigns one of a topic's leftover partitions if that brings two members' totals
// closer.
func evenTotals(shares []*share) bool {
	return move(shares, func(from, to *share) bool {
		return from.size() > to.size() && *from.total > *to.total+1
	})
}

func move(shares []*share, improves func(from, to *share) bool) bool {
	if len(shares) == 0 {
		return false
	}
	from := slices.MaxFunc(shares, compareShares)
	to := slices.MinFunc(shares, compareShares)
	if !improves(from, to) {
		return false
	}
	to.push(from.pop())
	return true
}
