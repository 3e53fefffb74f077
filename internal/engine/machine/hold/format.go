package hold

import (
	"encoding/binary"
	"math"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

// Formats. A size in parentheses is in bytes, other numbers are uvarints, and names and
// [lists] begin with their length.
//
//	state     version(1) | [lease] | [boundary]
//	lease     id | name | offset | renewed, Unix ms (varint)
//	boundary  epoch | offset
//
//	command   version(1) | op(1) | body
//	  1 acquire   lease
//	  2 release   id
//	  3 boundary  boundary
//	  4 import    feature(1) | that feature's state
const version = 1

const (
	opAcquire byte = iota + 1
	opRelease
	opBoundary
	opImport
)

// Acquire returns the command that creates, renews or moves a lease.
func Acquire(l Lease) []byte { return l.append([]byte{version, opAcquire}) }

// Release returns the command that removes a lease, if it exists.
func Release(id uint64) []byte { return binary.AppendUvarint([]byte{version, opRelease}, id) }

// EndEpoch returns the command that stores the offset at which a forced recovery ended a recovery
// epoch. It has no effect if the end of the same or a later epoch is stored.
func EndEpoch(m ext.Mark) []byte { return appendMark([]byte{version, opBoundary}, m) }

// Command returns the import command for i. Applying it returns i.
func (i Import) Command() []byte {
	return append([]byte{version, opImport, byte(i.Feature)}, i.State...)
}

func newDecoder(b []byte) *codec.Decoder {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	return &d
}

func readOffset(d *codec.Decoder) storage.Offset { return storage.Offset(d.UvarintMax(math.MaxInt64)) }

func (l Lease) append(b []byte) []byte {
	b = codec.AppendBytes(binary.AppendUvarint(b, l.ID), l.Name)
	return binary.AppendVarint(binary.AppendUvarint(b, uint64(l.Offset)), l.Renewed)
}

func readLease(d *codec.Decoder) Lease {
	return Lease{d.Uvarint(), d.String(MaxName), readOffset(d), d.Varint()}
}

func appendMark(b []byte, m ext.Mark) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(b, uint64(m.Epoch)), uint64(m.Offset))
}

func readMark(d *codec.Decoder) ext.Mark {
	return ext.Mark{Epoch: d.Uvarint32(), Offset: readOffset(d)}
}

// Append implements ext.Machine.
func (s *State) Append(b []byte) []byte {
	b = binary.AppendUvarint(append(b, version), uint64(len(s.leases)))
	for _, l := range s.leases {
		b = l.append(b)
	}
	b = binary.AppendUvarint(b, uint64(len(s.boundaries)))
	for _, m := range s.boundaries {
		b = appendMark(b, m)
	}
	return b
}

// Decode is an ext.Decoder.
func Decode(data []byte) (ext.Machine, error) {
	s := new(State)
	if len(data) == 0 {
		return s, nil
	}
	d := newDecoder(data)
	for range d.CountMax(maxLeases, 4) {
		s.leases = append(s.leases, readLease(d))
	}
	for range d.CountMax(maxBoundaries, 2) {
		s.boundaries = append(s.boundaries, readMark(d))
	}
	return s, d.End()
}
