package groupstate

import (
	"cmp"
	"slices"
)

// A share is the part of one topic that is targeted at one subscriber.
type share struct {
	member MemberID
	slots  []*Slot
	total  *int // the member's partitions in all topics
}

func compareShares(a, b *share) int {
	return cmp.Or(cmp.Compare(len(a.slots), len(b.slots)), cmp.Compare(*a.total, *b.total))
}

func (h *share) push(s *Slot) {
	s.Target = h.member
	h.slots = append(h.slots, s)
	*h.total++
}

func (h *share) pop() *Slot {
	s := h.slots[len(h.slots)-1]
	h.slots = h.slots[:len(h.slots)-1]
	*h.total--
	return s
}

// assign updates the targets. It spreads each topic evenly over its subscribers,
// gives remainders to the members with the fewest partitions overall, and moves a
// target only to improve one of these.
//
// Every replica runs it, so its results are part of the command format.
func (g *Group) assign() {
	totals := make([]int, len(g.Members))
	shares := make([][]*share, len(g.Topics))
	for i := range g.Topics {
		shares[i] = g.shares(&g.Topics[i], totals)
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

// shares returns the current shares of t and clears targets that have left.
func (g *Group) shares(t *Topic, totals []int) (all []*share) {
	byMember := map[MemberID]*share{}
	for i, m := range g.Members {
		if slices.Contains(m.Topics, t.Incarnation) {
			byMember[m.ID] = &share{member: m.ID, total: &totals[i]}
			all = append(all, byMember[m.ID])
		}
	}
	// Slots that are moving anyway go on top, to be moved first.
	for _, moving := range []bool{false, true} {
		for i := range t.Slots {
			s := &t.Slots[i]
			if h := byMember[s.Target]; h == nil {
				s.Target = 0
			} else if moving == (s.Owner != s.Target) {
				h.push(s)
			}
		}
	}
	return all
}

// evenTopic moves one slot if two shares differ by more than one.
func evenTopic(shares []*share) bool {
	return move(shares, func(from, to *share) bool { return len(from.slots) > len(to.slots)+1 })
}

// evenTotals moves one slot of a remainder if that brings two totals closer.
func evenTotals(shares []*share) bool {
	return move(shares, func(from, to *share) bool {
		return len(from.slots) > len(to.slots) && *from.total > *to.total+1
	})
}

func move(shares []*share, improves func(from, to *share) bool) bool {
	if len(shares) == 0 {
		return false
	}
	from, to := slices.MaxFunc(shares, compareShares), slices.MinFunc(shares, compareShares)
	if !improves(from, to) {
		return false
	}
	to.push(from.pop())
	return true
}
