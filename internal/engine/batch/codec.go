package batch

import (
	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/zstd"

	"github.com/stelelog/stele/topic/record"
)

// zstdWindow is the zstd window size in bytes, which bounds a decoder's memory beyond its
// output.
const zstdWindow = record.TargetBatchSize

// CodecRange describes the codecs that ValidSetting accepts.
const CodecRange = "0 (none), 1 (s2), 2 (zstd) or 255 (auto)"

// ValidSetting reports whether a writer may be configured with a codec.
func ValidSetting(codec record.Codec) bool { return codec <= newestCodec || codec == record.CodecAuto }

// CodecAuto compresses batches of at least autoMinSize bytes, and keeps the result if that saves
// one part in autoMinSaving. A smaller batch costs its syncs and messages whatever its size, and a
// smaller saving does not repay each reader for decompressing.
const (
	autoMinSize   = 16 << 10
	autoMinSaving = 8
)

// Compresses reports whether building a batch with size bytes of records runs a compressor.
func Compresses(codec record.Codec, size int) bool {
	return codec != record.CodecNone && (codec != record.CodecAuto || size >= autoMinSize)
}

// A packer compresses with reusable buffers. The zero value is ready. It is not safe for
// concurrent use.
type packer struct {
	scratch []byte
	zstd    *zstd.Encoder // created on demand
}

// compress returns src compressed into the packer's buffer and the codec to store, or src itself
// and CodecNone if that is not enough smaller.
func (p *packer) compress(codec record.Codec, src []byte) ([]byte, record.Codec) {
	var packed []byte
	most := len(src) - 1
	if codec == record.CodecAuto && Compresses(codec, len(src)) {
		codec = record.CodecS2
		most = len(src) - len(src)/autoMinSaving
	}

	switch codec {
	case record.CodecS2:
		if need := s2.MaxEncodedLen(len(src)); len(p.scratch) < need {
			p.scratch = make([]byte, need)
		}
		//lint:ignore SA1019 CodecS2 is a stored format, which the successor of S2 does not write.
		packed = s2.Encode(p.scratch, src)
	case record.CodecZstd:
		if p.zstd == nil {
			encoder, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithEncoderCRC(false),
				zstd.WithWindowSize(zstdWindow), zstd.WithLowerEncoderMem(true))
			if err != nil { // unreachable with these options
				return src, record.CodecNone
			}
			p.zstd = encoder
		}
		packed = p.zstd.EncodeAll(src, p.scratch[:0])
		p.scratch = packed[:cap(packed)]
	default:
		return src, record.CodecNone
	}

	if len(packed) > most {
		return src, record.CodecNone
	}
	return packed, codec
}

// An unpacker decompresses. The zero value is ready. It is not safe for concurrent use.
type unpacker struct {
	zstd *zstd.Decoder // created on demand
}

// decompress returns the size bytes that src encodes, in scratch if that is large enough. It
// allocates at most size bytes, which the caller has checked against maxRecordsSize. Output of
// another size is corrupt, and so is a zstd frame with a window above zstdWindow.
func (u *unpacker) decompress(codec record.Codec, scratch, src []byte, size int) ([]byte, error) {
	switch codec {
	case record.CodecNone:
		if len(src) != size {
			return nil, Corrupt("%d bytes of records, %d declared", len(src), size)
		}
		return src, nil
	case record.CodecS2:
		if n, err := s2.DecodedLen(src); err != nil || n != size {
			return nil, Corrupt("s2 block of %d bytes, %d declared", n, size)
		}
		out, err := s2.Decode(space(scratch, size), src)
		if err != nil {
			return nil, Corrupt("s2: %v", err)
		}
		return out, nil
	case record.CodecZstd:
		return u.decodeZstd(scratch, src, size)
	default:
		return nil, Corrupt("unknown codec %d", codec)
	}
}

func (u *unpacker) decodeZstd(scratch, src []byte, size int) ([]byte, error) {
	if u.zstd == nil {
		decoder, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true),
			zstd.WithDecoderMaxMemory(maxRecordsSize), zstd.WithDecoderMaxWindow(zstdWindow), zstd.WithDecodeAllCapLimit(true))
		if err != nil { // unreachable with these options
			return nil, Corrupt("zstd: %v", err)
		}
		u.zstd = decoder
	}

	out, err := u.zstd.DecodeAll(src, space(scratch, size)[:0:size])
	switch {
	case err != nil:
		return nil, Corrupt("zstd: %v", err)
	case len(out) != size:
		return nil, Corrupt("zstd frame of %d bytes, %d declared", len(out), size)
	}
	return out, nil
}

// space returns a buffer of size bytes, reusing scratch if possible.
func space(scratch []byte, size int) []byte {
	if cap(scratch) < size {
		return make([]byte, size)
	}
	return scratch[:size]
}
