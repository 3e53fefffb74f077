package kafka

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"slices"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
)

// The codecs in a record batch's attributes.
const (
	codecNone = iota
	codecGzip
	codecSnappy
	codecLZ4
	codecZstd
)

// maxZstdWindow admits zstd's levels up to 19.
const maxZstdWindow = 16 << 20

// xerialMagic begins the Snappy framing of Java clients. Two versions of 4 bytes
// follow, then blocks with a length of 4 bytes each.
const xerialMagic = "\x82SNAPPY\x00"

var errExpands = errors.New("decompressed size exceeds the limit")

// A decompressor reuses its buffers between batches. The zero value is ready.
type decompressor struct {
	in   bytes.Reader
	out  []byte
	gzip gzip.Reader
	lz4  *lz4.Reader
	zstd *zstd.Decoder
}

// decompress returns at most limit bytes, valid until the next call, or errExpands.
func (d *decompressor) decompress(codec int, src []byte, limit int) (_ []byte, err error) {
	d.in.Reset(src)
	defer d.in.Reset(nil)
	d.out = d.out[:0]

	if declaredSize(codec, src) > uint64(limit) {
		return nil, errExpands
	}

	switch codec {
	case codecNone:
		if len(src) > limit {
			return nil, errExpands
		}
		return src, nil
	case codecGzip:
		if err = d.gzip.Reset(&d.in); err == nil {
			err = d.readAll(&d.gzip, limit)
		}
	case codecSnappy:
		err = d.snappy(src, limit)
	case codecLZ4:
		if d.lz4 == nil {
			d.lz4 = lz4.NewReader(nil)
		}
		d.lz4.Reset(&d.in)
		err = d.readAll(d.lz4, limit)
	case codecZstd:
		if d.zstd == nil { // with a concurrency of 1 it starts no goroutine, and needs no Close
			d.zstd, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxZstdWindow))
		}
		if err == nil {
			err = d.zstd.Reset(&d.in)
		}
		if err == nil {
			err = d.readAll(d.zstd, limit)
		}
	default:
		err = refuse(errUnsupportedCompressionType, "unknown compression type %d", codec)
	}
	return d.out, err
}

// declaredSize returns a lower bound on the decompressed size of valid data, so that most
// oversized batches are refused without any work.
func declaredSize(codec int, src []byte) uint64 {
	const lz4HasSize = 0x08
	var frame zstd.Header
	switch {
	case codec == codecGzip && len(src) >= 18 && string(src[:2]) == "\x1f\x8b":
		// A truncated stream ends in other bytes. Deflate expands at most 1,032 times.
		if n := uint64(binary.LittleEndian.Uint32(src[len(src)-4:])); n <= 1032*uint64(len(src)) {
			return n
		}
	case codec == codecZstd && frame.Decode(src) == nil && frame.HasFCS:
		return frame.FrameContentSize
	case codec == codecLZ4 && len(src) >= 14 && string(src[:4]) == "\x04\x22\x4d\x18" && src[4]&lz4HasSize != 0:
		return binary.LittleEndian.Uint64(src[6:])
	}
	return 0
}

func (d *decompressor) readAll(r io.Reader, limit int) error {
	out := bytes.NewBuffer(d.out)
	_, err := out.ReadFrom(io.LimitReader(r, int64(limit)+1))
	if d.out = out.Bytes(); len(d.out) > limit {
		return errExpands
	}
	return err
}

func (d *decompressor) snappy(src []byte, limit int) error {
	if len(src) < 16 || string(src[:8]) != xerialMagic {
		return d.snappyBlock(src, limit)
	}
	for src = src[16:]; len(src) > 0; {
		if len(src) < 4 || uint64(binary.BigEndian.Uint32(src)) > uint64(len(src)-4) {
			return io.ErrUnexpectedEOF
		}
		end := 4 + int(binary.BigEndian.Uint32(src))
		if err := d.snappyBlock(src[4:end], limit); err != nil {
			return err
		}
		src = src[end:]
	}
	return nil
}

func (d *decompressor) snappyBlock(block []byte, limit int) error {
	n, err := s2.DecodedLen(block)
	if err != nil {
		return err
	}
	start := len(d.out)
	if n > limit-start {
		return errExpands
	}
	d.out = slices.Grow(d.out, n)[:start+n]
	_, err = s2.Decode(d.out[start:], block)
	return err
}
