package topic_test

import (
	"bytes"
	"encoding/binary"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/partition"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/record"
)

var rewrite = flag.Bool("rewrite", false, "write the golden files anew")

var (
	someIncarnation  = storage.Incarnation{0: 0xa1, 7: 0x5e, 15: 0x0f}
	otherIncarnation = storage.Incarnation{0: 0xb2, 15: 0xf0}
	someTime         = time.UnixMilli(1_700_000_000_123)
)

// decode returns copies of the records of a valid batch.
func decode(b topic.Batch) ([]topic.Record, error) {
	var (
		it  topic.BatchRecords
		out []topic.Record
	)
	for it.Reset(b); it.Next(); {
		out = append(out, clone(it.Record()))
	}
	return out, it.Err()
}

func clone(r *topic.Record) topic.Record {
	c := topic.Record{Key: bytes.Clone(r.Key), Value: bytes.Clone(r.Value), Timestamp: r.Timestamp}
	for _, h := range r.Headers {
		c.Headers = append(c.Headers, topic.Header{Key: h.Key, Value: bytes.Clone(h.Value)})
	}
	return c
}

func nullable(t *rapid.T, label string) []byte {
	if rapid.Bool().Draw(t, label+" is null") {
		return nil
	}
	b := rapid.SliceOfN(rapid.Byte(), 0, 300).Draw(t, label)
	return append([]byte{}, b...)
}

func drawRecord(t *rapid.T) topic.Record {
	r := topic.Record{Key: nullable(t, "key"), Value: nullable(t, "value")}
	if rapid.Bool().Draw(t, "has timestamp") {
		r.Timestamp = time.UnixMilli(rapid.Int64Range(-1<<42, 1<<42).Draw(t, "ms"))
	}
	for range rapid.IntRange(0, 3).Draw(t, "headers") {
		r.Headers = append(r.Headers, topic.Header{
			Key:   rapid.StringN(0, 80, 200).Draw(t, "header"),
			Value: nullable(t, "header value"),
		})
	}
	return r
}

func TestBatchRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		records := rapid.SliceOfN(rapid.Custom(drawRecord), 1, 40).Draw(t, "records")
		info := batch.Info{
			Incarnation: someIncarnation,
			Codec:       rapid.SampledFrom([]topic.Codec{topic.CodecNone, topic.CodecS2, topic.CodecZstd}).Draw(t, "codec"),
			Producer: topic.ProducerBatch{
				ID:    topic.ProducerID(rapid.Uint64().Draw(t, "id")),
				Epoch: topic.ProducerEpoch(rapid.Uint32().Draw(t, "epoch")),
				First: topic.Sequence(rapid.Uint64Range(0, 1<<62).Draw(t, "first")),
			},
		}
		data := rig.Encode(info, someTime, records...)
		b, rest, err := topic.ReadBatch(append(data, "more"...))
		require.NoError(t, err)
		require.Equal(t, "more", string(rest))
		require.Equal(t, info.Incarnation, b.Incarnation())
		require.Equal(t, info.Producer, b.Producer())
		require.Equal(t, record.KindData, b.Kind())
		require.Equal(t, uint32(len(records)), b.Count())
		require.Equal(t, someTime.UnixMilli(), b.Stamp())

		batch.Batch(b).SetBaseOffset(1000)
		batch.Batch(b).SetStamp(someTime.UnixMilli() + 7)
		b, _, err = topic.ReadBatch(b.Bytes())
		require.NoError(t, err, "the offset is outside of the checksum, the stamp is signed anew")
		require.Equal(t, storage.Offset(1000), b.BaseOffset())
		require.Equal(t, someTime.UnixMilli()+7, b.Stamp())

		got, err := decode(b)
		require.NoError(t, err)
		latest := int64(-1 << 62)
		for i := range records {
			if records[i].Timestamp.IsZero() {
				records[i].Timestamp = someTime
			}
			latest = max(latest, records[i].Timestamp.UnixMilli())
		}
		require.Equal(t, records, got, "null and empty stay apart")
		require.Equal(t, latest, b.MaxTimestamp())
	})
}

func TestBatchOffsets(t *testing.T) {
	data := rig.Encode(batch.Info{}, someTime, make([]topic.Record, 300)...)
	b, _, err := topic.ReadBatch(data)
	require.NoError(t, err)
	batch.Batch(b).SetBaseOffset(77)
	var it topic.BatchRecords
	want := storage.Offset(77)
	for it.Reset(b); it.Next(); want++ {
		require.Equal(t, want, it.Offset())
	}
	require.NoError(t, it.Err())
	require.Equal(t, storage.Offset(377), want)
}

// goldenRecords touch every field of the format.
func goldenRecords() []topic.Record {
	return []topic.Record{
		{Key: []byte("k"), Value: []byte("value"), Timestamp: someTime},
		{Key: nil, Value: []byte{}, Timestamp: someTime.Add(-time.Hour)},
		{Key: []byte{}, Value: nil, Headers: []topic.Header{{Key: "trace", Value: []byte{1, 2}}, {Key: "", Value: nil}}},
		{Value: bytes.Repeat([]byte("abcdefgh"), 40), Timestamp: someTime.Add(time.Hour)},
	}
}

func TestBatchGolden(t *testing.T) {
	info := batch.Info{Incarnation: someIncarnation, Producer: topic.ProducerBatch{ID: 0x0102030405060708, Epoch: 9, First: 10}}
	for _, codec := range []topic.Codec{topic.CodecNone, topic.CodecS2, topic.CodecZstd} {
		t.Run(codec.String(), func(t *testing.T) {
			info.Codec = codec
			data := rig.Encode(info, someTime, goldenRecords()...)
			golden := golden(t, "batch-v1-"+codec.String()+".golden", data)
			if codec == topic.CodecNone { // another release of a compressor may choose other bytes
				require.Equal(t, golden, data)
			}
			b, rest, err := topic.ReadBatch(golden)
			require.NoError(t, err)
			require.Empty(t, rest)
			require.Equal(t, codec, b.Codec())
			require.Equal(t, info.Producer, b.Producer())
			got, err := decode(b)
			require.NoError(t, err)
			want := goldenRecords()
			want[2].Timestamp = someTime
			require.Equal(t, want, got)
		})
	}
	t.Run("seal", func(t *testing.T) {
		data := batch.NewSeal(someIncarnation, someTime)
		require.Equal(t, golden(t, "seal-v1.golden", data), data)
	})
	t.Run("log start", func(t *testing.T) {
		data := batch.NewLogStart(someIncarnation, storage.LogStart{Index: 300, Term: 7, Offset: 4_000_000_000}, someTime)
		require.Equal(t, golden(t, "logstart-v1.golden", data), data)
		require.Equal(t, record.KindLogStart, batch.Of(data).Kind())
	})
	for kind, name := range map[record.Kind]string{record.KindRetire: "retire", record.KindRestore: "restore"} {
		t.Run(name, func(t *testing.T) {
			data := batch.NewClosing(kind, someIncarnation, 1<<48+3, someTime)
			require.Equal(t, golden(t, name+"-v1.golden", data), data)
			b, rest, err := topic.ReadBatch(data)
			require.NoError(t, err)
			require.Empty(t, rest)
			require.Equal(t, kind, b.Kind())
			require.EqualValues(t, int64(1<<48+3), b.Deletion())
		})
	}
}

// golden returns a file in testdata, after rewriting it if requested.
func golden(t *testing.T, name string, data []byte) []byte {
	t.Helper()
	path := filepath.Join("testdata", name)
	if *rewrite {
		require.NoError(t, os.MkdirAll("testdata", 0o755))
		require.NoError(t, os.WriteFile(path, data, 0o644))
	}
	out, err := os.ReadFile(path)
	require.NoError(t, err)
	return out
}

// TestReadBatchRefuses corrupts one field of a valid batch at a time, and fixes the checksum if
// it covers the field.
func TestReadBatchRefuses(t *testing.T) {
	put32 := func(off int, v uint32) func([]byte) {
		return func(b []byte) { binary.LittleEndian.PutUint32(b[off:], v) }
	}
	tests := map[string]struct {
		change func([]byte)
		signed bool
	}{
		"length beyond the bytes": {put32(8, 1<<20), false},
		"length below a header":   {put32(8, 79), false},
		"checksum":                {func(b []byte) { b[12]++ }, false},
		"a flipped record byte":   {func(b []byte) { b[85]++ }, false},
		"format":                  {func(b []byte) { b[16] = 2 }, true},
		"kind":                    {func(b []byte) { b[17] = 3 }, true},
		"codec":                   {func(b []byte) { b[18] = 3 }, true},
		"reserved":                {func(b []byte) { b[19] = 1 }, true},
		"no records":              {put32(20, 0), true},
		"more records than fit":   {put32(20, 1000), true},
		"records size":            {put32(36, 10), true},
		"records size over limit": {put32(36, topic.MaxRecordSize+1<<10), true},
		"sequence overflow":       {func(b []byte) { binary.LittleEndian.PutUint64(b[40:], 1<<63-1) }, true},
		"a seal with records":     {func(b []byte) { b[17] = byte(record.KindSeal) }, true},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			data := rig.Encode(batch.Info{}, someTime, goldenRecords()...)
			b, _, err := topic.ReadBatch(data)
			require.NoError(t, err)
			test.change(data)
			if test.signed {
				batch.Batch(b).Sign()
			}
			_, _, err = topic.ReadBatch(data)
			require.ErrorIs(t, err, topic.ErrCorruptBatch)
			require.Equal(t, raftlog.OutcomeRefused, raftlog.OutcomeOf(err))
		})
	}
	for n := range 80 {
		_, _, err := topic.ReadBatch(make([]byte, n))
		require.ErrorIs(t, err, topic.ErrCorruptBatch)
	}
}

func TestEncodingAllocatesOnlyTheBatch(t *testing.T) {
	records := make([]topic.Record, 500)
	for i := range records {
		records[i] = topic.Record{Key: []byte("key"), Value: []byte(strings.Repeat("v", 100)), Headers: []topic.Header{{Key: "trace", Value: []byte("1")}}}
	}
	for _, codec := range []topic.Codec{topic.CodecNone, topic.CodecS2, topic.CodecZstd} {
		var b batch.Builder
		var it topic.BatchRecords
		round := func() {
			b.Reset(someTime)
			for i := range records {
				b.Append(&records[i])
			}
			batch, _, err := topic.ReadBatch(b.Build(batch.Info{Codec: codec}))
			if err != nil {
				t.Fatal(err)
			}
			n := 0
			for it.Reset(batch); it.Next(); {
				n += len(it.Record().Headers)
			}
			if it.Err() != nil || n != len(records) {
				t.Fatal(n, it.Err())
			}
		}
		// Take the minimum, because garbage collection and the race detector sometimes empty
		// the pool.
		least := testing.AllocsPerRun(1, round)
		for range 20 {
			least = min(least, testing.AllocsPerRun(1, round))
		}
		require.LessOrEqual(t, least, 1.0, "codec %s", codec)
	}
}

func TestFitting(t *testing.T) {
	of := func(sizes ...int) []topic.Record {
		var out []topic.Record
		for _, n := range sizes {
			out = append(out, topic.Record{Value: make([]byte, n)})
		}
		return out
	}
	tests := []struct {
		sizes []int
		want  int
	}{
		{nil, 0},
		{[]int{0}, 1},
		{[]int{10, 10, 10}, 3},
		{[]int{topic.TargetBatchSize / 2, topic.TargetBatchSize / 2}, 1},
		{[]int{topic.TargetBatchSize * 3, 1}, 1},
		{[]int{1, topic.TargetBatchSize * 3}, 1},
		{[]int{1, topic.MaxRecordSize + 1}, 1},
		{[]int{topic.MaxRecordSize}, 1},
	}
	for _, test := range tests {
		n, err := topic.Fitting(of(test.sizes...))
		require.NoError(t, err)
		require.Equal(t, test.want, n, "%v", test.sizes)
	}
	_, err := topic.Fitting(of(topic.MaxRecordSize+1, 1))
	var tooLarge *topic.TooLargeError
	require.ErrorAs(t, err, &tooLarge)
	require.Equal(t, topic.TooLargeError{Size: topic.MaxRecordSize + 1, Max: topic.MaxRecordSize}, *tooLarge)
}

// A record of the maximum size can be decoded.
func TestLargestRecordTravels(t *testing.T) {
	for _, codec := range []topic.Codec{topic.CodecNone, topic.CodecS2, topic.CodecZstd} {
		r := topic.Record{Key: make([]byte, 1<<20), Value: make([]byte, 15<<20-2*12-5), Headers: []topic.Header{{Key: "hdr"}, {Value: []byte("ab")}}}
		require.Equal(t, topic.MaxRecordSize, r.Size())
		data := rig.Encode(batch.Info{Codec: codec}, someTime, r)
		require.LessOrEqual(t, len(data), batch.MaxSize)
		b, _, err := topic.ReadBatch(data)
		require.NoError(t, err)
		got, err := decode(b)
		require.NoError(t, err)
		require.Len(t, got[0].Value, len(r.Value))
	}
}

// A declared header count must not cause allocation before its bytes are present.
//
// Property: S11
func TestHeadersAreBounded(t *testing.T) {
	data := rig.Encode(batch.Info{}, someTime, topic.Record{Value: make([]byte, 300)})
	at := bytes.Index(data[80:], []byte{0xad, 0x02}) + 80 // the value's length, which becomes 0
	copy(data[at:], []byte{0x81, 0x00, 0xff, 0xff, 0xff, 0x7f})
	fixChecksum(data)
	b, _, err := topic.ReadBatch(data)
	require.NoError(t, err)
	before := allocated()
	_, err = decode(b)
	require.Less(t, allocated()-before, uint64(1<<20))
	require.ErrorIs(t, err, topic.ErrCorruptBatch)
}

// allocated is the number of bytes that the process has allocated so far.
func allocated() uint64 {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.TotalAlloc
}

// addMutations seeds f with data, and with each of its bytes replaced in turn.
func addMutations(f *testing.F, data []byte) {
	f.Add(data)
	for i := range data {
		for _, to := range []byte{1, 0xff} {
			bad := bytes.Clone(data)
			bad[i] = to
			f.Add(bad)
		}
	}
}

// Property: S11
func FuzzBatch(f *testing.F) {
	for _, codec := range []topic.Codec{topic.CodecNone, topic.CodecS2, topic.CodecZstd} {
		addMutations(f, rig.Encode(batch.Info{Codec: codec}, someTime, goldenRecords()...))
		f.Add(rig.Encode(batch.Info{Codec: codec}, someTime, make([]topic.Record, 100)...))
	}
	f.Add(batch.NewSeal(someIncarnation, someTime))
	addMutations(f, batch.NewExpire(someIncarnation, 9, true, someTime))
	addMutations(f, batch.NewRewind(someIncarnation, true, someTime))
	addMutations(f, batch.NewLogStart(someIncarnation, storage.LogStart{Index: 300, Term: 7, Offset: 9}, someTime))
	addMutations(f, batch.NewClosing(record.KindRetire, someIncarnation, 3, someTime))
	addMutations(f, batch.NewClosing(record.KindRestore, someIncarnation, 3, someTime))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, data []byte) {
		data = bytes.Clone(data)
		if len(data) >= 80 && len(data) <= batch.MaxSize { // let mutations past length and checksum
			binary.LittleEndian.PutUint32(data[8:], uint32(len(data)))
			fixChecksum(data)
		}
		b, rest, err := topic.ReadBatch(data)
		if err != nil {
			require.ErrorIs(t, err, topic.ErrCorruptBatch)
			return
		}
		require.Empty(t, rest)
		if b.Kind() == record.KindLogStart { // must have no other effect
			start := b.LogStart()
			again := batch.NewLogStart(b.Incarnation(), start, time.UnixMilli(b.Stamp()))
			state := partition.NewState(b.Incarnation())
			got := state.Apply(300, storage.EntryNormal, data)
			require.Equal(t, start.Index < 300 && start.Offset == 0, got.Verdict == storage.VerdictControl)
			got = state.Apply(300, storage.EntryNormal, again)
			require.Equal(t, start.Index < 300 && start.Offset == 0, got.Verdict == storage.VerdictControl)
			return
		}
		if b.Kind() == record.KindRetire || b.Kind() == record.KindRestore { // likewise
			again := batch.NewClosing(b.Kind(), b.Incarnation(), b.Deletion(), time.UnixMilli(b.Stamp()))
			one, two := partition.NewState(b.Incarnation()), partition.NewState(b.Incarnation())
			require.Equal(t, one.Apply(3, storage.EntryNormal, data), two.Apply(3, storage.EntryNormal, again))
			require.Equal(t, one.AppendSnapshot(nil), two.AppendSnapshot(nil))
			return
		}
		if b.Kind() == record.KindSeal {
			return
		}
		var it topic.BatchRecords
		last := storage.Offset(-1)
		batch.Batch(b).SetBaseOffset(0)
		size := 0
		for it.Reset(b); it.Next(); last = it.Offset() {
			require.Greater(t, it.Offset(), last)
			require.Less(t, it.Offset(), storage.Offset(b.Count()))
			size += len(it.Record().Key) + len(it.Record().Value)
		}
		require.LessOrEqual(t, size, batch.MaxSize)
		if it.Err() != nil {
			require.ErrorIs(t, it.Err(), topic.ErrCorruptBatch)
		}
	})
}

// fixChecksum recomputes the checksum of a mutated batch.
func fixChecksum(data []byte) {
	b := batch.Of(data)
	batch.Batch(b).Sign()
}

func BenchmarkEncode(b *testing.B) {
	for _, codec := range []topic.Codec{topic.CodecNone, topic.CodecS2, topic.CodecZstd} {
		b.Run(codec.String(), func(b *testing.B) {
			r := benchmarkRecord()
			var builder batch.Builder
			b.ReportAllocs()
			b.SetBytes(int64(r.Size()))
			builder.Reset(someTime)
			for b.Loop() {
				builder.Append(&r)
				if builder.Size() > topic.TargetBatchSize-1024 {
					builder.Build(batch.Info{Codec: codec})
					builder.Reset(someTime)
				}
			}
		})
	}
}

func BenchmarkDecode(b *testing.B) {
	for _, codec := range []topic.Codec{topic.CodecNone, topic.CodecS2, topic.CodecZstd} {
		b.Run(codec.String(), func(b *testing.B) {
			r := benchmarkRecord()
			records := make([]topic.Record, 8000)
			for i := range records {
				records[i] = r
			}
			data := rig.Encode(batch.Info{Codec: codec}, someTime, records...)
			var it topic.BatchRecords
			b.ReportAllocs()
			b.SetBytes(int64(r.Size()))
			n := 0
			for b.Loop() {
				if !it.Next() {
					batch, _, err := topic.ReadBatch(data)
					require.NoError(b, err)
					it.Reset(batch)
				}
				n++
			}
			require.NoError(b, it.Err(), fmt.Sprint(n))
		})
	}
}

func benchmarkRecord() topic.Record {
	return topic.Record{Key: []byte("customer-17"), Value: []byte(strings.Repeat("0123456789abcdef", 8)), Timestamp: someTime}
}
