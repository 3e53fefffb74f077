package topic

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/stelelog/stele/storage"
)

// The producer state as a side file of the partition log holds it. The file
// speaks of the log exactly up to an index; storage checks its checksum.
//
//	byte     format               1, 2 or 3; for 4, see snapshotMachines
//	uvarint  index                of the last entry that is in it
//	uvarint  next offset          of the partition
//	byte     sealed               0 or 1
//	uvarint  last deletion        with a grace, that the partition heard of; from
//	                              format 2, where it is not 0
//	byte     open                 1: that one was taken back, else 0; from format 2
//	uvarint  first offset         that has not expired; format 3
//	uvarint  number of corrections (format 3), and for each, oldest first
//	           uvarint  end offset
//	           uvarint  append time before, ms
//	           uvarint  append time after, ms
//	           byte     provisional, 0 or 1
//	uvarint  latest append stamp  ms
//	uvarint  highest forgotten producer id
//	uvarint  highest forgotten producer epoch
//	uvarint  number of producers, and for each, longest silent first
//	           uvarint  id
//	           uvarint  epoch
//	           uvarint  stamp of the last append, as ms before the latest
//	           uvarint  next sequence
//	           uvarint  number of batches, and for each, oldest first
//	                      uvarint  count
//	                      uvarint  base offset
const (
	snapshotFormat   = 1
	snapshotRetired  = 2 // of a partition that was once closed for a deletion with a grace
	snapshotTimeline = 3 // of a partition with a non-zero timeline; cluster version 4

	// minProducerSize is a producer with one batch, in bytes.
	minProducerSize = 7
)

var errCorruptSnapshot = errors.New("topic: corrupt producer state")

// appendSnapshot encodes the state.
func (s *partitionState) appendSnapshot(buf []byte) []byte {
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
	buf = appendFlag(buf, s.closing.sealed)
	if format >= snapshotRetired {
		buf = appendFlag(binary.AppendUvarint(buf, s.closing.last), s.closing.open)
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

func appendFlag(buf []byte, is bool) []byte {
	if is {
		return append(buf, 1)
	}
	return append(buf, 0)
}

// readSnapshot decodes a state of the given incarnation.
func readSnapshot(data []byte, incarnation storage.Incarnation) (*partitionState, error) {
	machines, data, err := readMachines(data)
	if err != nil {
		return nil, err
	}
	if len(data) == 0 || data[0] < snapshotFormat || data[0] > snapshotTimeline {
		return nil, fmt.Errorf("%w: unknown format", errCorruptSnapshot)
	}
	c := newCursor(data[1:])
	s := newPartitionState(incarnation)
	s.machines = machines
	s.index = storage.Index(c.Uvarint())
	s.next = c.offset()
	s.closing.sealed = c.UvarintMax(1) == 1
	if data[0] >= snapshotRetired {
		s.closing.last = c.Uvarint()
		s.closing.open = c.UvarintMax(1) == 1
		if s.closing.last == 0 && (data[0] == snapshotRetired || s.closing.open) {
			c.Fail(errInvalidField)
		}
	}
	if data[0] == snapshotTimeline {
		s.timeline = c.timeline(s.next)
	}
	s.producers.now = int64(c.UvarintMax(math.MaxInt64))
	s.producers.forgottenID = ProducerID(c.Uvarint())
	s.producers.forgottenEpoch = ProducerEpoch(c.UvarintMax(math.MaxUint32))
	n := c.UvarintMax(MaxProducers)
	if c.Failed() || n > uint64(c.Len())/minProducerSize {
		return nil, fmt.Errorf("%w: head", errCorruptSnapshot)
	}
	for i := range n {
		x := c.producer(s.producers.now, s.next)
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
		return nil, fmt.Errorf("%w: %d bytes too many", errCorruptSnapshot, c.Len())
	}
	s.noteGeneration()
	return s, nil
}

func (c *cursor) producer(now int64, next storage.Offset) *producer {
	x := &producer{
		id:         ProducerID(c.Uvarint()),
		epoch:      ProducerEpoch(c.UvarintMax(math.MaxUint32)),
		lastAppend: now - int64(c.Uvarint()),
		next:       Sequence(c.UvarintMax(math.MaxInt64)),
		n:          int(c.UvarintMax(RememberedBatches)),
	}
	if x.n == 0 || x.id == 0 || x.lastAppend > now {
		c.Fail(errInvalidField)
		return x
	}
	var known uint64
	for i := range x.n {
		b := &x.batches[i]
		b.count = uint32(c.UvarintMax(math.MaxUint32))
		b.base = c.offset()
		known += uint64(b.count)
		if b.count == 0 || b.base > next {
			c.Fail(errInvalidField)
		}
	}
	if known > uint64(x.next) {
		c.Fail(errInvalidField)
	}
	return x
}

func (c *cursor) offset() storage.Offset { return storage.Offset(c.UvarintMax(math.MaxInt64)) }
