package group

import (
	"context"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/deliver/fetch"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// A group that is to begin at the oldest record stores ext.OldestUpTo the first offset that it is promised:
// 0 in a complete partition, and otherwise the partition's end. The start offset would not do, because on a
// busy topic it expires within seconds. Each commit below that limit stores it again, so that it reaches the
// next owner; see claim.stored.

// limitStarts gives a limit to the positions that stand for the oldest record and have none, and returns
// what it has found in their partitions. topics has the metadata of each of positions.
func (s *Service) limitStarts(ctx context.Context, topics []*metastore.Topic, positions []groupstate.Topic) *fetch.Search {
	var places []fetch.Place
	var slots []*groupstate.Slot
	for i, t := range positions {
		for j := range t.Slots {
			if slot := &t.Slots[j]; slot.Position == ext.Oldest() {
				places = append(places, fetch.Place{Topic: topics[i], Index: slot.Index})
				slots = append(slots, slot)
			}
		}
	}

	search := fetch.NewSearch(s.source, places)
	search.Wait(ctx)
	for i, place := range places {
		slots[i].Position = ext.ChosenOldest() // even without a limit, a Kafka consumer must begin there
		if b := search.Found(place.Partition()); b.Known() {
			slots[i].Position = ext.OldestUpTo(b.Limit())
		}
	}
	return search
}

// stored returns the form in which k commits a position. Below the limit, the limit takes the place of the
// guard, which has nothing to check in a topic without compaction.
//
// The coordinator does not interpret that form.
func (k *claim) stored(at ext.Position) ext.Position {
	// k.topic may predate the compaction of the topic, which any other guard shows.
	plain := at.Guard == ext.GuardFrom(0) || at.Guard == ext.NoKeys
	if at.Offset < k.origin.limit && plain && !k.topic.HasGaps() {
		at.Guard = ext.OldestUpTo(k.origin.limit).Guard
	}
	return at
}

// splitLimit reverses claim.stored, and also returns the limit of an ext.OldestUpTo. Any other position has
// the limit 0.
func splitLimit(stored ext.Position) (at ext.Position, limit storage.Offset) {
	unbegun := ext.Oldest()
	unbegun.Guard = stored.Guard
	limit, ok := unbegun.Limit()

	// The topic may have been compacted since the commit, and the group then needs every later tombstone.
	if ok && !stored.IsOldest() {
		stored.Guard = ext.GuardFrom(0)
	}
	return stored, limit
}

// An origin is what a claim knows of where its group begins. If the grant came with an offset, only the
// limit matters.
type origin struct {
	// first is the position of the first record delivered, and until then that of the grant. A stream
	// that must deliver the record again begins there, and warns if the record has expired.
	first ext.Position
	// limit is that of the grant's position, until a stream has checked it against the partition. The
	// records below it may expire with only a warning.
	limit storage.Offset
	// found is known if this consumer has looked at the partition in order to store the position.
	found fetch.Beginning
}

// begin notes that the application gets its first record. after is the position that follows it.
func (o *origin) begin(after ext.Position) {
	o.first = ext.Position{Mark: after.Mark, Guard: ext.NoKeys}
	o.first.Offset--
}

// newStream returns a stream of the undelivered records of k.
func (k *claim) newStream() *fetch.Stream {
	s := &fetch.Stream{
		Topic:       k.topic,
		Index:       k.index,
		From:        k.delivered,
		Older:       k.origin.limit,
		Logger:      k.consumer.log,
		SkipRemoved: k.consumer.cfg.SkipRemoved,
	}
	if s.From.IsOldest() {
		s.From = k.origin.first
	}
	if s.From.IsOldest() { // no record has been delivered
		s.Beginning = k.origin.found
	}
	return s
}

// guardAfterMove returns the guard of a group that moves from one position to another, which
// fetch.Locate has found. Its consumers keep their keys, so they still need the tombstones that they
// have not read. A group that returns to the oldest record builds its state anew.
func guardAfterMove(from, to ext.Position) ext.Guard {
	from, _ = splitLimit(from)
	startsAgain := to.IsOldest() || (to.Guard == ext.NoKeys && to.Offset <= from.Offset)
	if startsAgain || !from.MayHaveKeys() {
		return to.Guard
	}
	return max(from.Guard, ext.GuardFrom(from.Offset))
}

// addedSlots returns the slots of the partitions that a topic has gained, up to n. All their records
// are newer than the group, so they begin at offset 0.
func addedSlots(known, n uint32) (slots []groupstate.Slot) {
	for i := known; i < n; i++ {
		slots = append(slots, groupstate.Slot{Index: i, Position: ext.OldestUpTo(0)})
	}
	return slots
}
