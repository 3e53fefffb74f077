package postponed

import (
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/machine/queuestate"
	"github.com/stelelog/stele/topic/internal/store/pebblestore"
)

// From cluster version 6, in the notation of format.go:
//
//	search    2(1) | partition | shelf | cursor | [offset]
//	response  found(1) | slot
const searchTag = 2

// searchKeys bounds the tasks that one Search examines.
const searchKeys = 20_000

// A Search looks for the first task with one of some offsets among those that follow a queue's read cursor.
type Search struct {
	Partition uint32
	Shelf     queuestate.Shelf
	Offsets   []storage.Offset // sorted; at most queuestate.MaxUnsettled
}

// Encode returns the request.
func (q Search) Encode() []byte {
	b := q.Shelf.Cursor.Append(queuestate.AppendUints([]byte{searchTag}, uint64(q.Partition), q.Shelf.ID))
	b = queuestate.AppendUints(b, uint64(len(q.Offsets)))
	for _, offset := range q.Offsets {
		b = queuestate.AppendUints(b, uint64(offset))
	}
	return b
}

func decodeSearch(b []byte) (Search, error) {
	d := codec.NewDecoder(b, errMalformed)
	if d.Byte() != searchTag {
		d.Failf("not a search")
	}
	q := Search{readPartition(&d), queuestate.Shelf{ID: d.UvarintMax(1 << 62), Cursor: queuestate.ReadSlot(&d)}, nil}
	for range d.CountMax(queuestate.MaxUnsettled, 1) {
		q.Offsets = append(q.Offsets, queuestate.ReadOffset(&d))
	}
	return q, d.End()
}

// ReadFound decodes the response to a Search. If no task was found, at is the cursor with which
// to continue, or zero if no task is left.
func ReadFound(b []byte) (found bool, at queuestate.Slot, _ error) {
	d := codec.NewDecoder(b, errMalformed)
	found = d.Bool()
	at = queuestate.ReadSlot(&d)
	return found, at, d.End()
}

func (s *store) search(q Search) ([]byte, error) {
	return pebblestore.View(s.DB, func(r *pebblestore.Reader) ([]byte, error) {
		var stop queuestate.Slot
		found := false
		n := 0
		r.Scan(afterCursor(q.Partition, q.Shelf), shelfKey(q.Partition, q.Shelf.ID+1), func(key, _ []byte) bool {
			at := slotOf(key)
			_, found = slices.BinarySearch(q.Offsets, at.Offset)
			n++
			if found || n == searchKeys {
				stop = at
				return false
			}
			return true
		})
		return stop.Append(codec.AppendBool(nil, found)), nil
	})
}
