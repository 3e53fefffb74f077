package messageid

import (
	"encoding/binary"
	"errors"
	"math"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Terms are encoded in an optional header field (clause) of a batch. Fixed-size integers are
// little-endian.
//
//	offset size
//	     0    1  mode         0 write, 1 probe, 2 restore
//	     1    4  window       ms
//	     5    4  partitions
//	     9    4  writer
//	    13    4  limit        at most 1<<23
//	    17    8  now          Unix ms, not negative
//
// In the other formats, a size in parentheses is in bytes and other numbers are uvarints.
//
//	command  version(1) | now
//	results  any number of: status(1) | offset
//	state    version(1) | window | fence | fenced | any number of runs
//	run      count | writer(4) | offset | stamp | count * digest(12)
//
// A run holds the IDs of consecutive records with one writer and append time. Its offset is
// relative to the end of the previous run, and its stamp to that run's. A digest is the
// start of the ID's SHA-256.
const (
	// TermsSize is the size of encoded Terms.
	TermsSize = 25

	version = 1
)

var errMalformed = raftlog.Refused(errors.New("dedup: malformed data"))

// Append appends the encoding of t.
func (t Terms) Append(b []byte) []byte {
	b = append(b, byte(t.Mode))
	for _, v := range [...]uint32{t.Window, t.Partitions, t.Writer, t.Limit} {
		b = binary.LittleEndian.AppendUint32(b, v)
	}
	return binary.LittleEndian.AppendUint64(b, uint64(t.Now))
}

// DecodeTerms is the inverse of Terms.Append.
func DecodeTerms(b []byte) (Terms, error) {
	if len(b) != TermsSize {
		return Terms{}, errMalformed
	}
	le := binary.LittleEndian
	t := Terms{Mode(b[0]), le.Uint32(b[1:]), le.Uint32(b[5:]), le.Uint32(b[9:]), le.Uint32(b[13:]), int64(le.Uint64(b[17:]))}
	if t.Mode > Restore || t.Limit > MaxLimit || t.Now < 0 {
		return Terms{}, errMalformed
	}
	return t, nil
}

func encodeExpire(now int64) []byte { return binary.AppendUvarint([]byte{version}, uint64(now)) }

func decodeExpire(b []byte) (int64, error) {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	now := int64(d.UvarintMax(math.MaxInt64))
	return now, d.End()
}

// Append appends the encoding of rs, which must not contain the statuses New and Repeat.
func (rs Results) Append(b []byte) []byte {
	for _, r := range rs {
		b = binary.AppendUvarint(append(b, byte(r.Status)), uint64(r.Offset))
	}
	return b
}

// DecodeResults is the inverse of Results.Append.
func DecodeResults(b []byte) (rs Results, err error) {
	d := codec.NewDecoder(b, errMalformed)
	for d.Len() > 0 && !d.Failed() {
		rs = append(rs, Result{Status(d.UvarintMax(uint64(Fenced))), storage.Offset(d.UvarintMax(math.MaxInt64))})
	}
	return rs, d.End()
}

// Append implements ext.Machine.
func (s *State) Append(b []byte) []byte {
	b = append(slices.Grow(b, 32+s.Len()*(len(Digest{})+1)), version)
	for _, v := range [...]uint64{uint64(s.window), uint64(s.fence), uint64(s.fenced)} {
		b = binary.AppendUvarint(b, v)
	}

	var end storage.Offset
	var stamp int64
	for i := 0; i < s.Len(); {
		first := s.ids.at(i)
		n := 1
		for i+n < s.Len() && s.ids.at(i+n).follows(s.ids.at(i+n-1)) {
			n++
		}

		b = binary.LittleEndian.AppendUint32(binary.AppendUvarint(b, uint64(n)), first.writer)
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(first.offset-end)), uint64(first.stamp-stamp))
		end = first.offset + storage.Offset(n)
		stamp = first.stamp
		for ; n > 0; n, i = n-1, i+1 {
			b = append(b, s.ids.at(i).id[:]...)
		}
	}
	return b
}

// follows reports whether e is the record after previous, with the same writer and append time.
func (e *entry) follows(previous *entry) bool {
	return e.writer == previous.writer && e.stamp == previous.stamp && e.offset == previous.offset+1
}

// Decode implements ext.Decoder.
func Decode(b []byte) (ext.Machine, error) {
	s := new(State)
	if len(b) == 0 {
		return s, nil
	}

	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	s.window = d.Uvarint32()
	s.fence = d.Uvarint32()
	s.fenced = storage.Offset(d.UvarintMax(math.MaxInt64))

	var e entry
	for d.Len() > 0 && !d.Failed() {
		n := d.CountMax(MaxLimit-s.Len(), len(e.id))
		var writer [4]byte
		d.Fill(writer[:])
		e.writer = binary.LittleEndian.Uint32(writer[:])
		e.offset += storage.Offset(d.UvarintMax(math.MaxInt64))
		e.stamp += int64(d.UvarintMax(math.MaxInt64))
		if n == 0 || e.offset < 0 || e.offset > math.MaxInt64-storage.Offset(n) || e.stamp < 0 {
			d.Failf("a run of %d IDs at offset %d and time %d", n, e.offset, e.stamp)
		}

		for range n {
			d.Fill(e.id[:])
			s.ids.push(e)
			e.offset++
		}
	}
	return s, d.End()
}
