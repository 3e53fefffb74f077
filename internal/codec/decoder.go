package codec

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
)

var errShort = errors.New("unexpected end of input")

// A Decoder reads values from a byte slice. It keeps the first error, after which
// every read returns zero. Returned slices alias the input.
type Decoder struct {
	b       []byte
	err     error
	cause   error
	lenient bool
}

// NewDecoder returns a Decoder whose errors wrap cause. It accepts only the
// shortest encoding of a varint, so equal values have equal bytes.
func NewDecoder(b []byte, cause error) Decoder { return Decoder{b: b, cause: cause} }

// NewLenientDecoder is like NewDecoder but accepts padded varints.
func NewLenientDecoder(b []byte, cause error) Decoder {
	return Decoder{b: b, cause: cause, lenient: true}
}

// Fail records err as is, unless d has already failed, and discards the unread input.
func (d *Decoder) Fail(err error) {
	if d.err == nil {
		d.b = nil
		d.err = err
	}
}

// Failf is like Fail with a formatted error that wraps the decoder's cause.
func (d *Decoder) Failf(format string, args ...any) {
	if d.err == nil {
		d.Fail(fmt.Errorf("%w: %s", d.cause, fmt.Sprintf(format, args...)))
	}
}

// Failed reports whether Err would return an error.
func (d *Decoder) Failed() bool { return d.err != nil }

// Err returns the first error.
func (d *Decoder) Err() error {
	if d.err == errShort { // wrapped here so that Take can be inlined
		d.err = fmt.Errorf("%w: %v", d.cause, errShort)
	}
	return d.err
}

// End is like Err, but unread input is also an error.
func (d *Decoder) End() error {
	if len(d.b) > 0 {
		d.Failf("%d bytes too many", len(d.b))
	}
	return d.Err()
}

// Len returns the number of unread bytes.
func (d *Decoder) Len() int { return len(d.b) }

// Take reads n bytes. Appending to the result does not overwrite the input.
func (d *Decoder) Take(n uint64) []byte {
	if n > uint64(len(d.b)) {
		d.Fail(errShort)
		return nil
	}
	v := d.b[:n:n]
	d.b = d.b[n:]
	return v
}

// Rest reads all remaining bytes.
func (d *Decoder) Rest() (v []byte) {
	v = d.b
	d.b = nil
	return v
}

// Fill reads len(dst) bytes into dst.
func (d *Decoder) Fill(dst []byte) { copy(dst, d.Take(uint64(len(dst)))) }

// Byte reads one byte.
func (d *Decoder) Byte() byte {
	if b := d.Take(1); b != nil {
		return b[0]
	}
	return 0
}

// Bool reads a byte that must be 0 or 1.
func (d *Decoder) Bool() bool {
	v := d.Byte()
	if v > 1 {
		d.Failf("flag %d", v)
	}
	return v == 1
}

// Version reads a byte that must be between 1 and newest.
func (d *Decoder) Version(newest byte) byte {
	v := d.Byte()
	if v == 0 || v > newest {
		d.Failf("version %d, known up to %d", v, newest)
	}
	return v
}

// Fixed64 reads an 8-byte little-endian integer.
func (d *Decoder) Fixed64() uint64 {
	var b [8]byte
	d.Fill(b[:])
	return binary.LittleEndian.Uint64(b[:])
}

// Uvarint reads an unsigned varint.
func (d *Decoder) Uvarint() uint64 {
	if len(d.b) > 0 && d.b[0] < 0x80 {
		v := d.b[0]
		d.b = d.b[1:]
		return uint64(v)
	}
	v, n := binary.Uvarint(d.b)
	if n <= 0 || (!d.lenient && d.b[n-1] == 0) {
		d.Failf("invalid varint")
		return 0
	}
	d.b = d.b[n:]
	return v
}

// Varint reads a zigzag-encoded signed varint.
func (d *Decoder) Varint() int64 {
	u := d.Uvarint()
	return int64(u>>1) ^ -int64(u&1)
}

// UvarintMax reads an unsigned varint that must not exceed limit.
func (d *Decoder) UvarintMax(limit uint64) uint64 { return d.atMost(d.Uvarint(), limit) }

// Uvarint32 reads an unsigned varint that must fit in 32 bits.
func (d *Decoder) Uvarint32() uint32 { return uint32(d.UvarintMax(math.MaxUint32)) }

// Count reads the length of a list whose items take at least size > 0 bytes each.
// The items must fit in the unread input, so the result is safe to allocate.
func (d *Decoder) Count(size int) int { return d.CountMax(math.MaxInt, size) }

// CountMax is like Count for a list of at most limit items.
func (d *Decoder) CountMax(limit, size int) int {
	n := d.Uvarint()
	return int(d.atMost(n, uint64(min(limit, len(d.b)/size))))
}

// Bytes reads a value of at most limit bytes written by AppendBytes.
func (d *Decoder) Bytes(limit int) []byte { return d.Take(d.UvarintMax(uint64(limit))) }

// String is like Bytes but returns a copy.
func (d *Decoder) String(limit int) string { return string(d.Bytes(limit)) }

func (d *Decoder) atMost(v, limit uint64) uint64 {
	if v > limit {
		d.Failf("%d is above %d", v, limit)
		return 0
	}
	return v
}
