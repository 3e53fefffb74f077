package partition

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// A snapshot holds the state as of one log index. Package storage keeps it in an auxiliary file
// of the log and verifies its checksum.
//
//	byte     format               1, 2 or 3; for 4, see snapshotMachines
//	uvarint  index                of the last entry included
//	uvarint  next offset          of the partition
//	byte     sealed               0 or 1
//	uvarint  last deletion        number of the latest deletion with a grace period;
//	                              from format 2; 0 only in format 3, and then open is 0
//	byte     open                 1 if that deletion was undone, else 0; from format 2
//	uvarint  first offset         that has not expired; format 3
//	uvarint  number of corrections (format 3), and for each, oldest first
//	           uvarint  end offset
//	           uvarint  append time before, ms
//	           uvarint  append time after, ms
//	           byte     provisional, 0 or 1
//	uvarint  latest append stamp  ms
//	uvarint  highest forgotten producer id
//	uvarint  highest forgotten producer epoch
//	uvarint  number of producers, and for each, least recently active first
//	           uvarint  id
//	           uvarint  epoch
//	           uvarint  stamp of the last append, as ms before the latest
//	           uvarint  next sequence
//	           uvarint  number of batches, and for each, oldest first
//	                      uvarint  count
//	                      uvarint  base offset
const (
	snapshotFormat   = 1
	snapshotRetired  = 2 // the partition was once closed for a deletion with a grace period
	snapshotTimeline = 3 // has expired records or corrected append times; cluster version 4

	// minProducerSize is the smallest encoding of a producer, in bytes.
	minProducerSize = 7
)

var errCorruptSnapshot = errors.New("topic: corrupt producer state")

// AppendSnapshot encodes the state.
func (s *State) AppendSnapshot(buf []byte) []byte {
	// Use the oldest format that can represent the state.
	format := byte(snapshotFormat)
	if s.closing.last > 0 {
		format = snapshotRetired
	}
	if !s.timeline.isZero() {
		format = snapshotTimeline
	}

	buf = append(s.machines.append(buf), format)
	buf = binary.AppendUvarint(buf, uint64(s.index))
	buf = binary.AppendUvarint(buf, uint64(s.next))
	buf = codec.AppendBool(buf, s.closing.sealed)
	if format >= snapshotRetired {
		buf = codec.AppendBool(binary.AppendUvarint(buf, s.closing.last), s.closing.open)
	}
	if format == snapshotTimeline {
		buf = s.timeline.append(buf)
	}

	p := s.producers
	buf = binary.AppendUvarint(buf, uint64(p.now))
	buf = binary.AppendUvarint(buf, uint64(p.forgottenID))
	buf = binary.AppendUvarint(buf, uint64(p.forgottenEpoch))
	buf = binary.AppendUvarint(buf, uint64(len(p.byID)))
	for x := p.oldest; x != nil; x = x.newer {
		buf = binary.AppendUvarint(buf, uint64(x.id))
		buf = binary.AppendUvarint(buf, uint64(x.epoch))
		buf = binary.AppendUvarint(buf, uint64(p.now-x.lastAppend))
		buf = binary.AppendUvarint(buf, uint64(x.next))
		buf = binary.AppendUvarint(buf, uint64(x.n))
		for _, b := range x.batches[:x.n] {
			buf = binary.AppendUvarint(buf, uint64(b.count))
			buf = binary.AppendUvarint(buf, uint64(b.base))
		}
	}
	return buf
}

// ReadSnapshot decodes a state of the given incarnation.
func ReadSnapshot(data []byte, incarnation storage.Incarnation) (*State, error) {
	machines, data, err := readMachines(data)
	if err != nil {
		return nil, err
	}
	if len(data) == 0 || data[0] < snapshotFormat || data[0] > snapshotTimeline {
		return nil, fmt.Errorf("%w: unknown format", errCorruptSnapshot)
	}

	decoder := codec.NewLenientDecoder(data[1:], errCorruptSnapshot)
	c := &decoder
	s := NewState(incarnation)
	s.machines = machines
	s.index = storage.Index(c.Uvarint())
	s.next = readOffset(c)
	s.closing.sealed = c.UvarintMax(1) == 1
	if data[0] >= snapshotRetired {
		s.closing.last = c.Uvarint()
		s.closing.open = c.UvarintMax(1) == 1
		if s.closing.last == 0 && (data[0] == snapshotRetired || s.closing.open) {
			c.Fail(errCorruptSnapshot)
		}
	}
	if data[0] == snapshotTimeline {
		s.timeline = decodeTimeline(c, s.next)
	}

	s.producers.now = int64(c.UvarintMax(math.MaxInt64))
	s.producers.forgottenID = record.ProducerID(c.Uvarint())
	s.producers.forgottenEpoch = record.ProducerEpoch(c.UvarintMax(math.MaxUint32))
	n := c.UvarintMax(MaxProducers)
	if c.Failed() || n > uint64(c.Len())/minProducerSize {
		return nil, fmt.Errorf("%w: invalid header", errCorruptSnapshot)
	}

	for i := range n {
		x := decodeProducer(c, s.producers.now, s.next)
		if c.Failed() || s.producers.byID[x.id] != nil {
			return nil, fmt.Errorf("%w: producer %d of %d", errCorruptSnapshot, i, n)
		}
		if last := s.producers.newest; last != nil && last.lastAppend > x.lastAppend {
			return nil, fmt.Errorf("%w: producer %d of %d is not in order", errCorruptSnapshot, i, n)
		}
		s.producers.byID[x.id] = x
		s.producers.pushNewest(x)
	}

	if c.Len() != 0 {
		return nil, fmt.Errorf("%w: %d trailing bytes", errCorruptSnapshot, c.Len())
	}
	s.noteCompactionOutput()
	return s, nil
}

func decodeProducer(c *codec.Decoder, now int64, next storage.Offset) *producerState {
	x := &producerState{
		id:         record.ProducerID(c.Uvarint()),
		epoch:      record.ProducerEpoch(c.UvarintMax(math.MaxUint32)),
		lastAppend: now - int64(c.Uvarint()),
		next:       record.Sequence(c.UvarintMax(math.MaxInt64)),
		n:          int(c.UvarintMax(RememberedBatches)),
	}
	if x.n == 0 || x.id == 0 || x.lastAppend > now {
		c.Fail(errCorruptSnapshot)
		return x
	}

	var known uint64
	for i := range x.n {
		b := &x.batches[i]
		b.count = uint32(c.UvarintMax(math.MaxUint32))
		b.base = readOffset(c)
		known += uint64(b.count)
		if b.count == 0 || b.base > next {
			c.Fail(errCorruptSnapshot)
		}
	}

	// The remembered batches end at x.next, so they cannot hold more records than that.
	if known > uint64(x.next) {
		c.Fail(errCorruptSnapshot)
	}
	return x
}

func readOffset(c *codec.Decoder) storage.Offset { return storage.Offset(c.UvarintMax(math.MaxInt64)) }

// machines holds a partition's feature state. An element is nil until the
// feature's first command.
type machines [ext.MaxID + 1]ext.Machine

// A snapshot of format 4 puts feature state in front of one of the other formats:
//
//	byte     format   4
//	uvarint  number of machines, at least 1, and for each, by rising id
//	           byte     feature id
//	           uvarint  length
//	                    state
//	         the rest of the partition's state, from its own format byte
const snapshotMachines = 4

func (ms *machines) count() (n int) {
	for _, m := range ms {
		if m != nil {
			n++
		}
	}
	return n
}

func (ms *machines) append(buf []byte) []byte {
	if ms.count() == 0 {
		return buf
	}
	buf = binary.AppendUvarint(append(buf, snapshotMachines), uint64(ms.count()))
	for id, m := range ms {
		if m != nil {
			buf = codec.AppendBytes(append(buf, byte(id)), m.Append(nil))
		}
	}
	return buf
}

// readMachines decodes the feature state of a snapshot, if it has any.
func readMachines(data []byte) (ms machines, rest []byte, err error) {
	if len(data) == 0 || data[0] != snapshotMachines {
		return ms, data, nil
	}

	d := codec.NewDecoder(data[1:], errCorruptSnapshot)
	var last ext.ID
	for range d.UvarintMax(uint64(ext.MaxID)) {
		id := ext.ID(d.Byte())
		state := d.Bytes(storage.MaxAux)
		if id <= last || !id.HasMachine() || len(state) == 0 {
			return ms, nil, fmt.Errorf("%w: feature %d", errCorruptSnapshot, id)
		}
		if ms[id], err = machine.KindOf(id).Decode(state); err != nil {
			return ms, nil, fmt.Errorf("%w: %w", errCorruptSnapshot, err)
		}
		last = id
	}

	if last == 0 {
		d.Failf("no features")
	}
	rest = d.Rest()
	return ms, rest, d.End()
}

// append encodes t for a snapshot.
func (t timeline) append(buf []byte) []byte {
	buf = binary.AppendUvarint(buf, uint64(t.start))
	buf = binary.AppendUvarint(buf, uint64(len(t.corrections)))
	for _, c := range t.corrections {
		buf = binary.AppendUvarint(buf, uint64(c.end))
		buf = binary.AppendUvarint(buf, uint64(c.from))
		buf = binary.AppendUvarint(buf, uint64(c.to))
		buf = codec.AppendBool(buf, c.provisional)
	}
	return buf
}

// decodeTimeline decodes the non-zero expiry offset and time corrections of a partition that ends
// at next.
func decodeTimeline(c *codec.Decoder, next storage.Offset) timeline {
	t := timeline{start: readOffset(c)}
	for n := c.Uvarint(); n > 0 && !c.Failed(); n-- {
		x := correction{
			end:         readOffset(c),
			from:        int64(c.UvarintMax(math.MaxInt64)),
			to:          int64(c.UvarintMax(math.MaxInt64)),
			provisional: c.UvarintMax(1) == 1,
		}
		if x.end <= t.lastRun() || x.to >= x.from {
			c.Fail(errCorruptSnapshot)
		}
		t.corrections = append(t.corrections, x)
	}

	if t.isZero() || t.lastRun() > next {
		c.Fail(errCorruptSnapshot)
	}
	return t
}
