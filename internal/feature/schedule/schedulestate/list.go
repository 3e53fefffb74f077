package schedulestate

import (
	"bytes"
	"math"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/storage"
)

// From cluster version 13, a query can ask whether any waiting or due record is addressed to a topic:
//
//	query     1(1) | zeros(MaxID) | incarnation(16)
//	response  1 or 0 (1)
const queryHasRecords = 1

// HasRecords returns the query for a topic. ReadResult decodes its response.
func HasRecords(topic storage.Incarnation) []byte {
	return slices.Concat([]byte{queryHasRecords}, make([]byte, MaxID), topic[:])
}

// hasRecords answers HasRecords, given the incarnation in it.
func (t *tables) hasRecords(topic []byte) []byte {
	whole := len(topic) == len(storage.Incarnation{})
	return codec.AppendBool(nil, whole && t.numberOf(storage.Incarnation(topic)) != 0)
}

// Any other query that is longer than an ID lists the waiting records in the order of their timers, the
// recurring ones first:
//
//	query     zeros(MaxID+1) | cursor
//	response  next cursor | [id | incarnation(16) | due | length | body]
//
// A cursor is the key of a timer. It is empty in the first query and in the last response.
const (
	pageItems = 1000
	pageBytes = 1 << 20
)

// List returns the query for a page.
func List(cursor string) []byte { return append(make([]byte, MaxID+1), cursor...) }

// ReadPage decodes the response to List.
func ReadPage(b []byte) (items []Item, cursor string, _ error) {
	d := codec.NewDecoder(b, ErrMalformed)
	cursor = d.String(len(slot{}.key()))
	items = make([]Item, d.CountMax(pageItems, 18))
	for i := range items {
		it := &items[i]
		it.ID = d.String(MaxID)
		d.Fill(it.Topic.Incarnation[:])
		it.At = d.UvarintMax(math.MaxInt64)
		body := codec.NewDecoder(d.Take(d.Uvarint()), ErrMalformed)
		it.readBody(&body)
		if body.End() != nil {
			d.Failf("the body of item %d", i)
		}
	}
	return items, cursor, d.End()
}

func (t *tables) list(from []byte, lag int64) []byte {
	h := t.header()
	end := slot{due: repeatBase}.key()
	next := ""
	floor := h.floor.key()
	if (len(from) == 0 && h.repeatFloor != (slot{})) || bytes.Compare(from, end) >= 0 {
		floor = h.repeatFloor.key()
		end = pebblestore.PrefixEnd([]byte{tableTimers})
		next = string(slot{}.key())
	}
	if bytes.Compare(from, floor) < 0 {
		from = floor
	}

	var (
		slots  []slot
		timers []timer
		size   int
	)
	t.Scan(from, end, func(key, value []byte) bool {
		if len(timers) == pageItems || (size > 0 && size+len(value) > pageBytes) {
			next = string(key)
			return false
		}
		slots = append(slots, slotOf(key))
		timers = append(timers, t.readTimer(bytes.Clone(value)))
		size += len(value)
		return true
	})

	b := codec.AppendUvarints(codec.AppendBytes(nil, next), uint64(len(timers)))
	for i, tm := range timers {
		to := t.destination(tm.destination)
		b = codec.AppendBytes(b, tm.id)
		b = append(b, to.Incarnation[:]...)
		b = codec.AppendUvarints(b, slots[i].timeOfDay(lag))
		b = codec.AppendBytes(b, tm.record)
	}
	return b
}
