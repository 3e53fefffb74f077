package schedulestate

import (
	"encoding/binary"
	"math"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/deliver/flat"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

func (s *store) newStep(b *pebblestore.Batch) *step {
	st := &step{
		tables:       tables{Reader: &b.Reader},
		store:        s,
		writes:       b,
		destinations: map[uint64]*destination{},
	}
	st.head = st.header()
	return st
}

// A step is the application of one command, or of several that share it; see Guest.
type step struct {
	tables
	store  *store
	writes *pebblestore.Batch
	entry  rsm.Entry

	// Changed rows, which finish writes to the database.
	head         header
	destinations map[uint64]*destination

	floorRemoved bool    // the timer at head.repeatFloor is gone
	direct       *firing // of the records that need no timer; nil without a commit
	addressed    uint64  // the last result of address, or 0
}

// apply returns the command's result, and for a commit the partitions of the records that are due.
func (s *step) apply(c command) (ok bool, targets []ext.Partition) {
	switch c.op {
	case opAdd:
		for i := range c.items {
			s.add(&c.items[i], c.now)
		}

	case opPut:
		return s.put(c), nil

	case opCommit:
		return true, s.commit(c)

	case opClear:
		s.clear()

	case opRecur, opRecurInGaps:
		for _, a := range c.advances {
			s.advance(a, c.op == opRecurInGaps)
		}

	case opCancel:
		if !s.remove(c.id) {
			return false, nil
		}
		s.head.Canceled++

	case opFire, opFireAll:
		s.fire(c)

	case opInherit:
		s.inherit(c.redirect)

	case opSettle, opRebind:
		for _, p := range c.progress {
			s.settle(p, c.discarded)
		}
		for _, m := range c.moves {
			s.move(m)
		}
	}
	return true, nil
}

func (s *step) put(c command) bool {
	for i := 0; c.ifAbsent && i < len(c.items); i++ {
		if s.Get(idKey(c.items[i].ID)) != nil {
			return false
		}
	}

	for i, it := range c.items {
		if it.Repeat != "" {
			s.declare(it, c.wall)
		} else {
			s.add(&c.items[i], 0)
		}
	}
	return true
}

func (s *step) finish() {
	if s.direct != nil {
		s.direct.finish()
	}

	floor := s.head.repeatFloor
	if s.floorRemoved {
		s.head.repeatFloor = slot{}
		s.scanRecurring(floor, func(at slot, _ []byte) bool {
			s.head.repeatFloor = at
			return false
		})
	}

	// A destination without records is removed. An alias has no current key: inherit has deleted it.
	for n, to := range s.destinations {
		if to.records > 0 {
			s.writes.Set(destinationKey(n), to.encode())
			continue
		}
		s.writes.Delete(destinationKey(n))
		if to.successor == 0 {
			s.writes.Delete(currentKey(to.Incarnation))
		}
	}

	s.writes.Set([]byte{tableHeader}, s.head.encode())
}

// row returns a destination to be changed.
func (s *step) row(n uint64) *destination {
	if s.destinations[n] == nil {
		s.destinations[n] = new(s.storedDestination(n))
	}
	return s.destinations[n]
}

// resolve returns the number of the destination for which n stands.
func (s *step) resolve(n uint64) uint64 {
	for s.row(n).successor != 0 {
		n = s.row(n).successor
	}
	return n
}

// edit is row for the destination for which n stands.
func (s *step) edit(n uint64) *destination { return s.row(s.resolve(n)) }

// release accounts for the removal of a timer.
func (s *step) release(n uint64) {
	to := s.row(n)
	to.records--
	if to.records == 0 && to.successor != 0 {
		s.release(to.successor)
	}
}

// address returns the number of a topic, to which the caller adds records.
func (s *step) address(t Topic) uint64 {
	n := s.addressed
	if n == 0 || s.row(n).Incarnation != t.Incarnation {
		n = s.numberOf(t.Incarnation)
	}
	if n == 0 {
		n = s.nextSerial()
		s.bind(n, t.Incarnation)
	}

	s.addressed = n
	s.row(n).Partitions = max(s.row(n).Partitions, t.Partitions)
	return n
}

func (s *step) bind(n uint64, id storage.Incarnation) {
	s.edit(n).Incarnation = id
	s.writes.Set(currentKey(id), binary.BigEndian.AppendUint64(nil, n))
}

func (s *step) nextSerial() uint64 {
	s.head.serial++
	return s.head.serial
}

func (s *step) add(it *Item, now uint64) {
	appended := uint64(max(s.entry.Time.UnixMilli(), 0))
	due := it.At
	if it.Delay > 0 {
		due = max(now, appended) + it.Delay + 1 // both times are rounded down
	}
	// A due time in the past must not make scans start before timers that were already deleted.
	at := slot{max(due, min(s.head.fired, appended)), s.nextSerial()}
	s.insert(at, it)
	if it.Delay > 0 {
		s.store.local.Watch(s.store.time, s.entry.Time, time.Duration(min(it.Delay, math.MaxInt64/uint64(time.Millisecond)))*time.Millisecond, at)
	}
}

// insert stores a timer, in place of any with the same ID.
func (s *step) insert(at slot, it *Item) {
	if it.ID != "" {
		s.remove(it.ID)
		s.writes.Set(idKey(it.ID), at.key()[1:])
	}
	n := s.address(it.Topic)
	s.row(n).records++
	s.writes.Set(at.key(), timer{n, it.ID, it.body()}.encode())
	s.head.admit(at)
}

// remove deletes the timer with an ID, and reports whether there was one.
func (s *step) remove(id string) bool {
	key, tm := s.find(id)
	if key != nil {
		s.writes.Delete(key)
		s.writes.Delete(idKey(id))
		s.release(tm.destination)
		s.head.Waiting--
		s.floorRemoved = s.floorRemoved || slotOf(key) == s.head.repeatFloor
	}
	if key != nil && slotOf(key).recurs() {
		s.writes.Delete(gapsKey(id))
	}
	return key != nil
}

// fire moves the timers that are due to the outbox.
func (s *step) fire(c command) {
	// The command carries the partition counts, because the replicas' metadata may differ.
	for _, t := range c.topics {
		if n := s.numberOf(t.Incarnation); n != 0 {
			s.edit(n).Partitions = max(s.edit(n).Partitions, t.Partitions)
		}
	}

	out := s.newFiring()
	s.head.fired = c.now
	for _, due := range s.due(&s.head, c) {
		at := due.slot
		tm := due.timer
		out.add(s.resolve(tm.destination), at.key(), tm.record)
		s.release(tm.destination)
		s.writes.Delete(at.key())
		if tm.id != "" {
			s.writes.Delete(idKey(tm.id))
		}
		s.head.Waiting--
	}
	out.finish()
}

// A firing adds the records of one command to the outbox.
type firing struct {
	step    *step
	mark    copystate.Mark // of the last record
	streams map[streamID]stream
}

func (s *step) newFiring() *firing { return &firing{s, s.firstMark(), map[streamID]stream{}} }

// firstMark precedes the marks of the command's records.
func (s *step) firstMark() copystate.Mark {
	return copystate.Mark{Epoch: s.entry.Epoch, Sequence: uint64(s.entry.Offset) << markShift}
}

// add chooses a record's mark and partition, which it returns. seed takes the place of a missing key.
func (f *firing) add(destination uint64, seed, record []byte) ext.Partition {
	s := f.step
	to := f.step.row(destination)
	var key []byte
	s.decode(record, func(d *codec.Decoder) { key = flat.Read(d).Key })
	if key == nil {
		key = seed
	}

	sid := streamID{destination, topic.PartitionOf(key, to.Partitions)}
	target := ext.Partition{Incarnation: to.Incarnation, Index: sid.partition}
	st, ok := f.streams[sid]
	if !ok {
		st = s.stream(sid)
		s.store.filled = append(s.store.filled, target)
	}

	f.mark.Sequence++
	st.records++
	if st.records == 1 {
		st.floor = f.mark
	}
	f.streams[sid] = st

	s.writes.Set(sid.outboxKey(f.mark), record)
	to.records++
	s.head.Due++
	return target
}

func (f *firing) finish() {
	for sid, st := range f.streams {
		f.step.writes.Set(sid.key(tableStreams), st.encode())
	}
}

// settle removes delivered or discarded records from the outbox.
func (s *step) settle(p Progress, discarded bool) {
	n := s.drop(streamID{s.numberOf(p.Incarnation), p.Partition}, p.Through)
	s.store.settled = append(s.store.settled, p)

	if discarded {
		s.head.Discarded += n
	} else {
		s.head.Delivered += n
	}
}

// drop removes the records of a stream up to a mark, and returns their number.
func (s *step) drop(sid streamID, through copystate.Mark) (n uint64) {
	st := s.stream(sid)
	s.outbox(sid, st, func(m copystate.Mark, _ []byte) bool {
		st.floor = m // it ends at the first record that stays
		if m.Compare(through) > 0 {
			return false
		}
		s.writes.Delete(sid.outboxKey(m))
		n++
		return true
	})
	if n == 0 {
		return 0
	}

	st.records -= n
	if st.records == 0 {
		s.writes.Delete(sid.key(tableStreams))
	} else {
		s.writes.Set(sid.key(tableStreams), st.encode())
	}

	s.row(sid.destination).records -= n
	s.head.Due -= n
	return n
}

func (s *step) move(m Move) {
	if n := s.numberOf(m.From); n != 0 && s.numberOf(m.To) == 0 {
		s.writes.Delete(currentKey(m.From))
		s.bind(n, m.To)
	}
}
