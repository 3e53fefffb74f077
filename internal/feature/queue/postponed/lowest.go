package postponed

import (
	"cmp"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/storage"
)

// From cluster version 12, in the notation of format.go:
//
//	lowest    3(1) | partition | shelf | cursor | from slot | below
//	response  found(1) | slot; empty while the replica's index is incomplete
const lowestTag = 3

// A Lowest looks for the task with the lowest offset among those that follow a queue's read cursor. It
// orders tasks by offset, and then by due time. ReadFound decodes the response.
type Lowest struct {
	Partition uint32
	Shelf     queuestate.Shelf
	From      queuestate.Slot // the first that matches
	Below     storage.Offset  // the first that does not
}

// Encode returns the request.
func (q Lowest) Encode() []byte {
	b := q.Shelf.Cursor.Append(codec.AppendUvarints([]byte{lowestTag}, uint64(q.Partition), q.Shelf.ID))
	return codec.AppendUvarints(q.From.Append(b), uint64(q.Below))
}

func decodeLowest(b []byte) (Lowest, error) {
	d := codec.NewDecoder(b, errMalformed)
	if d.Byte() != lowestTag {
		d.Failf("not a request for the lowest offset")
	}
	q := Lowest{
		Partition: readPartition(&d),
		Shelf:     queuestate.Shelf{ID: d.UvarintMax(1 << 62), Cursor: queuestate.ReadSlot(&d)},
		From:      queuestate.ReadSlot(&d),
		Below:     queuestate.ReadOffset(&d),
	}
	return q, d.End()
}

func (s *store) lowest(q Lowest) ([]byte, error) {
	if !s.indexed.Load() {
		return nil, nil
	}
	return pebblestore.View(s.DB, func(r *pebblestore.Reader) ([]byte, error) {
		best := findLowest(r, q)
		return best.Append(codec.AppendBool(nil, best.Offset < q.Below)), nil
	})
}

// findLowest compares the first task of each bucket of the index. Without a match, the offset is q.Below.
func findLowest(r *pebblestore.Reader, q Lowest) queuestate.Slot {
	best := queuestate.Slot{Offset: q.Below}
	end := indexKey(q.Partition, q.Shelf.ID+1)
	for next := firstEntry(q.Partition, q.Shelf); next != nil; {
		first := next
		next = nil

		var candidate queuestate.Slot
		r.Scan(first, end, func(key, _ []byte) bool {
			bucket, at := entryOf(key)
			switch {
			case byOffset(at, q.From) < 0:
				next = entryKey(q.Partition, q.Shelf.ID, bucket, q.From)
			case byOffset(at, best) >= 0:
				next = entryKey(q.Partition, q.Shelf.ID, bucket+1, queuestate.Slot{})
			case at.Compare(q.Shelf.Cursor) > 0:
				candidate = at
				next = append(entryKey(q.Partition, q.Shelf.ID, bucket, at), 0)
			}
			return next == nil
		})

		if candidate.Due != 0 { // an entry can outlast its task
			r.Peek(taskKey(q.Partition, q.Shelf.ID, candidate), func([]byte) { best = candidate })
		}
	}
	return best
}

func byOffset(a, b queuestate.Slot) int {
	return cmp.Or(cmp.Compare(a.Offset, b.Offset), cmp.Compare(a.Due, b.Due))
}
