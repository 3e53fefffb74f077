package schedulestate

import (
	"bytes"
	"cmp"
	"encoding/binary"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/machine/copystate"
	"github.com/stelelog/stele/topic/internal/store/pebblestore"
	"github.com/stelelog/stele/topic/internal/store/stores"
)

// A header is the scheduler's global state.
type header struct {
	Totals
	serial uint64 // last number given to a timer or a destination
	fired  uint64 // time of the last fire command
	floor  slot   // no timer is earlier; scans start here, behind the deleted ones
}

func (h header) encode() []byte {
	return appendUints(h.Totals.append(nil), h.serial, h.fired, h.floor.due, h.floor.serial)
}

// A destination is a topic that has records in the scheduler. They refer to it by a
// number, so that a restore need not rewrite them.
type destination struct {
	Topic
	records uint64
}

// A timer is a record that waits for its time.
type timer struct {
	destination uint64
	id          string
	record      []byte // borrowed
}

func (t timer) encode() []byte {
	return append(codec.AppendBytes(appendUints(nil, t.destination), t.id), t.record...)
}

// A stream describes the part of the outbox for one partition. It exists if that has records.
type stream struct {
	records uint64
	floor   copystate.Mark // stream position of the first record
}

func (s stream) encode() []byte { return s.floor.Append(appendUints(nil, s.records)) }

// tables reads the database. A missing row is zero, and a malformed one sets err.
type tables struct {
	*pebblestore.Reader
	err error
}

func view[T any](db *pebblestore.DB, f func(*tables) T) (T, error) {
	return pebblestore.View(db, func(r *pebblestore.Reader) (T, error) {
		t := tables{Reader: r}
		result := f(&t)
		return result, t.err
	})
}

func (t *tables) decode(value []byte, f func(*codec.Decoder)) {
	d := codec.NewDecoder(value, stores.ErrDamaged)
	f(&d)
	t.err = cmp.Or(t.err, d.End())
}

func (t *tables) row(key []byte, f func(*codec.Decoder)) {
	t.Peek(key, func(value []byte) { t.decode(value, f) })
}

func (t *tables) header() (h header) {
	t.row([]byte{tableHeader}, func(d *codec.Decoder) {
		h = header{readTotals(d), d.Uvarint(), d.Uvarint(), slot{d.Uvarint(), d.Uvarint()}}
	})
	return h
}

// numberOf returns the number by which records refer to a destination topic, or 0.
func (t *tables) numberOf(id storage.Incarnation) (n uint64) {
	t.Peek(currentKey(id), func(value []byte) { n = binary.BigEndian.Uint64(value) })
	return n
}

func (t *tables) destination(n uint64) (to destination) {
	t.row(destinationKey(n), func(d *codec.Decoder) { to = destination{readTopic(d), d.Uvarint()} })
	return to
}

func (t *tables) readTimer(value []byte) (tm timer) {
	t.decode(value, func(d *codec.Decoder) { tm = timer{d.Uvarint(), d.String(MaxID), d.Rest()} })
	return tm
}

// find returns the key and timer of an ID. The key is nil if there is none.
func (t *tables) find(id string) (key []byte, tm timer) {
	t.Peek(idKey(id), func(value []byte) { key = append([]byte{tableTimers}, value...) })
	if key != nil {
		t.Peek(key, func(value []byte) { tm = t.readTimer(bytes.Clone(value)) })
	}
	return key, tm
}

// dueTimers calls f for the timers from floor on that are due at now, up to the limits of one fire
// command. It returns where the next scan starts.
func (t *tables) dueTimers(floor slot, now uint64, f func(slot, timer)) slot {
	next, n, size := slot{due: max(now+horizon, floor.due)}, 0, 0
	t.Scan(floor.key(), next.key(), func(key, value []byte) bool {
		at := slotOf(key)
		if at.due > now || n == fireRecords || size >= fireBytes {
			next = at
			return false
		}
		n, size = n+1, size+len(value)
		f(at, t.readTimer(value))
		return true
	})
	return next
}

func (t *tables) readStream(value []byte) (s stream) {
	t.decode(value, func(d *codec.Decoder) { s = stream{d.Uvarint(), copystate.ReadMark(d)} })
	return s
}

func (t *tables) stream(l lane) (s stream) {
	t.Peek(l.key(tableStreams), func(value []byte) { s = t.readStream(value) })
	return s
}

// outbox calls f for the records of a stream, in order, until it returns false.
func (t *tables) outbox(l lane, s stream, f func(m copystate.Mark, record []byte) bool) {
	if left := s.records; left > 0 {
		t.Scan(l.outboxKey(s.floor), pebblestore.PrefixEnd(l.key(tableOutbox)), func(key, value []byte) bool {
			left--
			return f(markOf(key), value) && left > 0
		})
	}
}
