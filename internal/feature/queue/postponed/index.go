package postponed

import (
	"encoding/binary"
	"math/bits"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
)

// The index finds tasks by offset. Each replica derives its own, so it is in no command or snapshot. It has an
// entry for every task, and for some that are gone.
//
// If it were sorted by offset alone, a trim would have to read each task to delete its entry. Entries are
// therefore in buckets, each named after a time by which all its tasks are due. A trim drops the buckets before
// the cursor as one range, and a search seeks in each of the others.

// minBucketBits makes the narrowest bucket about as wide as TrimDelay.
const minBucketBits = 18

// bucketOf rounds a due time up, by less than twice its distance from the cursor of the last trim. Widths are
// powers of two, and at most two buckets of each width follow that cursor, however many tasks there are.
func bucketOf(due, trimmed queuestate.Millis) queuestate.Millis {
	distance := due - min(due, trimmed)
	return due | (1<<max(bits.Len64(uint64(distance)), minBucketBits) - 1)
}

// addToIndex adds entries for tasks of one shelf.
func addToIndex(b *pebblestore.Batch, partition uint32, shelf uint64, tasks []queuestate.Task) {
	trimmed, _ := binary.Uvarint(b.Get(indexKey(partition, shelf))) // 0 before the first trim
	for _, t := range tasks {
		b.Set(entryKey(partition, shelf, bucketOf(t.Due, queuestate.Millis(trimmed)), t.Slot), nil)
	}
}

// trimIndex drops the buckets that have no task after the trim c.
func trimIndex(b *pebblestore.Batch, c command) {
	trim(b, c, indexKey, func(partition uint32, s queuestate.Shelf) []byte {
		// The cursor of an empty shelf stands still, so it would never pass the last buckets.
		if !hasKey(&b.Reader, afterCursor(partition, s), shelfKey(partition, s.ID+1)) {
			return indexKey(partition, s.ID+1)
		}
		return firstEntry(partition, s)
	})

	for _, s := range c.shelves {
		b.Set(indexKey(c.partition, s.ID), codec.AppendUvarints(nil, uint64(s.Cursor.Due)))
	}
}

func hasKey(r *pebblestore.Reader, first, end []byte) (found bool) {
	r.Scan(first, end, func(_, _ []byte) bool {
		found = true
		return false
	})
	return found
}

// lookUp answers a search from a complete index.
func lookUp(r *pebblestore.Reader, q Search) (found bool, _ queuestate.Slot) {
	for _, at := range candidates(r, q) {
		r.Peek(taskKey(q.Partition, q.Shelf.ID, at), func([]byte) { found = true })
		if found {
			return true, at
		}
	}
	return false, queuestate.Slot{}
}

// candidates returns the sorted slots of the entries that match a search.
func candidates(r *pebblestore.Reader, q Search) (slots []queuestate.Slot) {
	end := indexKey(q.Partition, q.Shelf.ID+1)
	for next := firstEntry(q.Partition, q.Shelf); next != nil; {
		first := next
		next = nil
		r.Scan(first, end, func(key, _ []byte) bool {
			bucket, at := entryOf(key)
			i, wanted := slices.BinarySearch(q.Offsets, at.Offset)
			switch {
			case i == len(q.Offsets):
				next = entryKey(q.Partition, q.Shelf.ID, bucket+1, queuestate.Slot{})
			case !wanted:
				next = entryKey(q.Partition, q.Shelf.ID, bucket, queuestate.Slot{Offset: q.Offsets[i]})
			case at.Compare(q.Shelf.Cursor) > 0:
				slots = append(slots, at)
			}
			return wanted
		})
	}

	slices.SortFunc(slots, queuestate.Slot.Compare)
	return slots
}
