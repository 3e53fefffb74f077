package schedulestate

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/storage"
)

// A header is the scheduler's global state.
type header struct {
	Totals
	serial uint64 // last number given to a timer or a destination
	fired  uint64 // time of the last fire command
	floor  slot   // no timer is earlier; scans start here, behind the deleted ones
	// wallFloor is the floor of the timers from wallBase on, or zero if there are none.
	wallFloor slot
	// repeatFloor is the first recurring timer, or zero if there is none.
	repeatFloor slot
}

func (h header) encode() []byte {
	b := codec.AppendUvarints(h.Totals.append(nil), h.serial, h.fired, h.floor.due, h.floor.serial)
	if h.wallFloor != (slot{}) || h.repeatFloor != (slot{}) {
		b = codec.AppendUvarints(b, h.wallFloor.due, h.wallFloor.serial)
	}
	if h.repeatFloor != (slot{}) {
		b = codec.AppendUvarints(b, h.repeatFloor.due, h.repeatFloor.serial)
	}
	return b
}

// admit accounts for a new timer.
func (h *header) admit(at slot) {
	h.Waiting++
	if h.Waiting == 1 {
		h.floor = slot{due: wallBase}
		h.wallFloor = slot{}
	}
	switch {
	case at.recurs():
		if at.due < h.repeatFloor.due || h.repeatFloor == (slot{}) {
			h.repeatFloor = at
		}
	case at.due < wallBase && at.due < h.floor.due:
		h.floor = at
	case at.due >= wallBase && (at.due < h.wallFloor.due || h.wallFloor == slot{}):
		h.wallFloor = at
	}
}

// A destination is a topic that has records in the scheduler. They refer to it by a
// number, so that a restore need not rewrite them.
type destination struct {
	Topic
	records uint64 // including one for each destination whose successor it is
	// successor, unless it is 0, is the destination of which this one is an alias. An alias has only
	// timers, and no topic has its number.
	successor uint64
}

func (to *destination) encode() []byte {
	b := codec.AppendUvarints(to.append(nil), to.records)
	if to.successor != 0 {
		b = codec.AppendUvarints(b, to.successor)
	}
	return b
}

// A timer is a record that waits for its time.
type timer struct {
	destination uint64
	id          string
	record      []byte // borrowed; of a recurring item, the whole body
}

func (t timer) encode() []byte {
	return append(codec.AppendBytes(codec.AppendUvarints(nil, t.destination), t.id), t.record...)
}

// A stream describes the part of the outbox for one partition. It exists if that has records.
type stream struct {
	records uint64
	floor   copystate.Mark // stream position of the first record
}

func (s stream) encode() []byte { return s.floor.Append(codec.AppendUvarints(nil, s.records)) }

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
		h = header{readTotals(d), d.Uvarint(), d.Uvarint(), slot{d.Uvarint(), d.Uvarint()}, slot{}, slot{}}
		for _, floor := range []*slot{&h.wallFloor, &h.repeatFloor} {
			if d.Len() > 0 {
				*floor = slot{d.Uvarint(), d.Uvarint()}
			}
		}
	})
	return h
}

// numberOf returns the number by which records refer to a destination topic, or 0.
func (t *tables) numberOf(id storage.Incarnation) (n uint64) {
	t.Peek(currentKey(id), func(value []byte) { n = binary.BigEndian.Uint64(value) })
	return n
}

// destination returns the destination for which a number stands.
func (t *tables) destination(n uint64) destination {
	to := t.storedDestination(n)
	for to.successor != 0 {
		to = t.storedDestination(to.successor)
	}
	return to
}

func (t *tables) storedDestination(n uint64) (to destination) {
	t.row(destinationKey(n), func(d *codec.Decoder) {
		to = destination{Topic: readTopic(d), records: d.Uvarint()}
		if d.Len() > 0 {
			to.successor = d.Uvarint()
		}
	})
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

// A dueTimer is a timer that a command fires.
type dueTimer struct {
	slot
	timer
	late uint64 // ms
	size int
}

// due returns the timers that a fire command takes, in order, and moves h's floors past them.
func (t *tables) due(h *header, c command) (all []dueTimer) {
	all, h.floor = t.scanDue(nil, h.floor, c.now)
	if c.op == opFire {
		return all
	}

	if h.wallFloor != (slot{}) {
		all, h.wallFloor = t.scanDue(all, h.wallFloor, c.wall)
	}
	slices.SortStableFunc(all, func(a, b dueTimer) int { return cmp.Or(cmp.Compare(b.late, a.late), cmp.Compare(a.serial, b.serial)) })

	// The two scans together may exceed the limits. The floors go back to the first timers that are left out.
	n := 0
	size := 0
	for ; n < len(all) && n < fireRecords && size < fireBytes; n++ {
		size += all[n].size
	}
	for _, left := range slices.Backward(all[n:]) {
		if left.due < wallBase {
			h.floor = left.slot
		} else {
			h.wallFloor = left.slot
		}
	}
	all = all[:n]

	for _, at := range c.named {
		if at.due > c.now { // otherwise the scan finds it
			t.Peek(at.key(), func(value []byte) { all = append(all, dueTimer{slot: at, timer: t.readTimer(bytes.Clone(value))}) })
		}
	}
	return all
}

// scanDue appends the timers from floor on that are due at now, up to the limits of one fire
// command. It also returns where the next scan starts.
func (t *tables) scanDue(all []dueTimer, floor slot, now uint64) ([]dueTimer, slot) {
	next := slot{due: max(now+horizon, floor.due)}
	n := 0
	size := 0
	t.Scan(floor.key(), next.key(), func(key, value []byte) bool {
		at := slotOf(key)
		if at.due > now || n == fireRecords || size >= fireBytes {
			next = at
			return false
		}
		n++
		size += len(value)
		all = append(all, dueTimer{at, t.readTimer(bytes.Clone(value)), now - at.due, len(value)})
		return true
	})
	return all, next
}

func (t *tables) readStream(value []byte) (s stream) {
	t.decode(value, func(d *codec.Decoder) { s = stream{d.Uvarint(), copystate.ReadMark(d)} })
	return s
}

func (t *tables) stream(sid streamID) (s stream) {
	t.Peek(sid.key(tableStreams), func(value []byte) { s = t.readStream(value) })
	return s
}

// outbox calls f for the records of a stream, in order, until it returns false.
func (t *tables) outbox(sid streamID, s stream, f func(m copystate.Mark, record []byte) bool) {
	if left := s.records; left > 0 {
		t.Scan(sid.outboxKey(s.floor), pebblestore.PrefixEnd(sid.key(tableOutbox)), func(key, value []byte) bool {
			left--
			return f(markOf(key), value) && left > 0
		})
	}
}

// unsent is like outbox for the records of a partition that follow a mark.
func (t *tables) unsent(to ext.Partition, sent copystate.Mark, f func(m copystate.Mark, record []byte) bool) {
	sid := streamID{t.numberOf(to.Incarnation), to.Index}
	s := t.stream(sid)
	if sent.Compare(s.floor) >= 0 {
		s.floor = copystate.Mark{Epoch: sent.Epoch, Sequence: sent.Sequence + 1}
	}
	t.outbox(sid, s, f)
}

// floors returns the first mark of each stream.
func (t *tables) floors() map[ext.Partition]copystate.Mark {
	all := map[ext.Partition]copystate.Mark{}
	t.Scan([]byte{tableStreams}, []byte{tableStreams + 1}, func(key, value []byte) bool {
		sid := streamOf(key)
		all[ext.Partition{Incarnation: t.destination(sid.destination).Incarnation, Index: sid.partition}] = t.readStream(value).floor
		return true
	})
	return all
}
