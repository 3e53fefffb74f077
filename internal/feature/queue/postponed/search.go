package postponed

import (
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/storage"
)

// In the notation of format.go:
//
//	search    2(1) | partition | shelf | cursor | [offset]
//	response  found(1) | slot
const searchTag = 2

const (
	searchKeys = 20_000 // bounds the tasks that one Search examines
	nearbyKeys = 32     // tasks that cost about as much to read as one offset does to look up
)

// A Search looks for the first task with one of some offsets among those that follow a queue's read cursor.
type Search struct {
	Partition uint32
	Shelf     queuestate.Shelf
	Offsets   []storage.Offset // sorted; at most queuestate.MaxUnsettled
}

// Encode returns the request.
func (q Search) Encode() []byte {
	b := q.Shelf.Cursor.Append(codec.AppendUvarints([]byte{searchTag}, uint64(q.Partition), q.Shelf.ID))
	b = codec.AppendUvarints(b, uint64(len(q.Offsets)))
	for _, offset := range q.Offsets {
		b = codec.AppendUvarints(b, uint64(offset))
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
	indexed := s.indexed.Load() // before the view, which then has the whole index
	return pebblestore.View(s.DB, func(r *pebblestore.Reader) ([]byte, error) {
		found, at := find(r, q, indexed)
		return at.Append(codec.AppendBool(nil, found)), nil
	})
}

// find returns the results of ReadFound.
func find(r *pebblestore.Reader, q Search, indexed bool) (bool, queuestate.Slot) {
	if !indexed {
		return scan(r, q, searchKeys)
	}

	// A caller with several offsets repeats its search after each match. Looking all of them up each
	// time would take quadratic work, while tasks that were postponed together are close to each other.
	if len(q.Offsets) > 1 {
		if found, at := scan(r, q, min(nearbyKeys*len(q.Offsets), searchKeys)); found {
			return true, at
		}
	}
	return lookUp(r, q)
}

// scan answers a search by reading up to limit tasks.
func scan(r *pebblestore.Reader, q Search, limit int) (found bool, stop queuestate.Slot) {
	r.Scan(afterCursor(q.Partition, q.Shelf), shelfKey(q.Partition, q.Shelf.ID+1), func(key, _ []byte) bool {
		at := slotOf(key)
		_, found = slices.BinarySearch(q.Offsets, at.Offset)
		limit--
		if found || limit == 0 {
			stop = at
			return false
		}
		return true
	})
	return found, stop
}
