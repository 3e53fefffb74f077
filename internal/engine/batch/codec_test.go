package batch

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"runtime"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/topic/record"
)

func TestAutoCompressesOnlyWhatPays(t *testing.T) {
	for _, tc := range []struct {
		zeros, random int
		want          record.Codec
	}{
		{15 << 10, 0, record.CodecNone},
		{16 << 10, 0, record.CodecS2},
		{0, 64 << 10, record.CodecNone},
		{4 << 10, 60 << 10, record.CodecNone},
		{16 << 10, 48 << 10, record.CodecS2},
	} {
		for _, inPlace := range []bool{false, true} {
			value := make([]byte, tc.zeros+tc.random)
			_, _ = rand.NewChaCha8([32]byte{}).Read(value[tc.zeros:])
			var builder Builder
			buf := make([]byte, 0, 2*len(value))
			if inPlace {
				builder.EncodeInto(buf)
			}
			builder.Append(&record.Record{Value: value})
			b := Of(builder.Build(Info{Codec: record.CodecAuto}))
			require.Equal(t, tc.want, b.Codec(), tc)
			if tc.want != record.CodecNone {
				clear(buf[:cap(buf)]) // a producer reuses it
			}
			var records Records
			records.Reset(b)
			require.True(t, records.Next(), tc)
			require.Equal(t, value, records.Record().Value, tc)
		}
	}
}

// Property: S11
func TestDecompressIsBounded(t *testing.T) {
	bomb := binary.AppendUvarint(nil, 1<<31)
	bomb = append(bomb, 0, 'x')
	before := allocated()
	_, err := new(unpacker).decompress(record.CodecS2, nil, bomb, 100)
	require.Less(t, allocated()-before, uint64(1<<20))
	require.ErrorIs(t, err, record.ErrCorruptBatch)
	_, err = new(unpacker).decompress(record.CodecS2, nil, binary.AppendUvarint(nil, 100), 100)
	require.ErrorIs(t, err, record.ErrCorruptBatch)
	_, err = new(unpacker).decompress(7, nil, bomb, 100)
	require.ErrorIs(t, err, record.ErrCorruptBatch)
}

// Decompression is bounded, whatever size and window a frame declares or expands to.
//
// Property: S11
func TestZstdIsBounded(t *testing.T) {
	encoder := func(options ...zstd.EOption) *zstd.Encoder {
		e, err := zstd.NewWriter(nil, append([]zstd.EOption{zstd.WithEncoderConcurrency(1), zstd.WithEncoderCRC(false), zstd.WithWindowSize(1 << 20)}, options...)...)
		require.NoError(t, err)
		return e
	}
	hundred := encoder().EncodeAll(make([]byte, 100), nil)
	got, err := new(unpacker).decompress(record.CodecZstd, nil, hundred, 100)
	require.NoError(t, err)
	require.Equal(t, make([]byte, 100), got)

	var stream bytes.Buffer // declares no size and expands to 64 MiB
	writer := encoder()
	writer.Reset(&stream)
	for range 64 {
		_, err := writer.Write(make([]byte, 1<<20))
		require.NoError(t, err)
	}
	require.NoError(t, writer.Close())
	large := encoder().EncodeAll(make([]byte, 64<<20), nil) // declares 64 MiB
	require.Less(t, len(large), 1<<15)
	lies := bytes.Clone(encoder(zstd.WithSingleSegment(true)).EncodeAll(make([]byte, 250), nil))
	require.EqualValues(t, 250, lies[5], "its size, of one byte")
	lies[5] = 100
	wide := make([]byte, 12<<20)
	for i := range wide {
		wide[i] = byte(rand.Uint32())
	}
	copy(wide[8<<20:], wide[:1<<20]) // refers 8 MiB back
	window := encoder(zstd.WithWindowSize(16<<20)).EncodeAll(wide, nil)
	require.Less(t, len(window), 12<<20-1<<19)
	for name, c := range map[string]struct {
		frame []byte
		size  int
	}{
		"a size of its own":         {large, 100},
		"no size":                   {stream.Bytes(), 100},
		"more than it says":         {lies, 100},
		"a second frame":            {append(bytes.Clone(hundred), large...), 100},
		"an empty frame behind":     {append(bytes.Clone(hundred), 0x28), 100},
		"half of it":                {hundred[:len(hundred)/2], 100},
		"a window of 16 MiB":        {window, len(wide)},
		"nothing":                   {nil, 5},
		"a frame that is to be let": {[]byte{0x50, 0x2a, 0x4d, 0x18, 0, 0, 0, 0}, 5},
	} {
		before := allocated()
		_, err := new(unpacker).decompress(record.CodecZstd, nil, c.frame, c.size)
		require.ErrorIs(t, err, record.ErrCorruptBatch, name)
		require.Less(t, allocated()-before, uint64(c.size+4<<20), name)
	}
}

// allocated is the number of bytes that the process has allocated so far.
func allocated() uint64 {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.TotalAlloc
}
