package partition

import (
	"encoding/binary"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/access"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// loadedBatch returns a batch of another topic with records at the given deltas.
func loadedBatch(base storage.Offset, stamp int64, deltas ...uint32) []byte {
	var b batch.Builder
	b.Reset(time.UnixMilli(stamp))
	for _, delta := range deltas {
		b.SkipTo(delta)
		b.Append(&record.Record{Key: []byte("k")})
	}
	out := batch.Of(b.Build(batch.Info{Incarnation: storage.Incarnation{9}, Producer: record.ProducerBatch{ID: 4, First: 7}}))
	if int(out.Count()) > len(deltas) {
		out = out.WithClause(batch.ClauseCompacted, []byte{3, 1})
	}
	out.SetBaseOffset(base)
	return out.Bytes()
}

func cutoffAt500(age time.Duration) int64 { return 500 - age.Milliseconds() }

func TestLoadedEntriesApplyOnce(t *testing.T) {
	const far = math.MaxUint32 + 10
	to := storage.Incarnation{1}
	chunk := access.Chunk{To: far + 5, Batches: slices.Concat(loadedBatch(far, 100, 0, 3), loadedBatch(far+4, 900, 0))}
	entries, err := LoadEntries(chunk, to, true, cutoffAt500, new(batch.Records))
	require.NoError(t, err)
	require.Len(t, entries, 4, "two holes and two batches")
	require.Equal(t, []int64{100, 900}, []int64{entries[2].Stamp(), entries[3].Stamp()})

	s := NewState(to)
	require.Error(t, loadError(s.Apply(1, storage.EntryNormal, entries[1].Bytes()).Err), "out of order")
	for _, e := range entries {
		require.Equal(t, storage.VerdictData, s.Apply(s.index+1, storage.EntryNormal, e.Bytes()).Verdict)
		again := s.Apply(s.index+1, storage.EntryNormal, e.Bytes())
		require.Equal(t, storage.VerdictRefused, again.Verdict)
		require.NoError(t, loadError(again.Err))
	}
	require.Equal(t, chunk.To, s.next)

	_, err = LoadEntries(chunk, to, false, cutoffAt500, new(batch.Records))
	require.ErrorIs(t, err, record.ErrCorruptBatch, "a hole inside a batch of a plain topic")
	chunk.To++
	_, err = LoadEntries(chunk, to, true, cutoffAt500, new(batch.Records))
	require.ErrorIs(t, err, record.ErrCorruptBatch, "a compacted partition that ends with a hole")
}

// Whatever chunk is accepted becomes valid entries that take exactly its offsets.
func FuzzLoadEntries(f *testing.F) {
	f.Add(uint32(0), uint32(9), true, loadedBatch(5, 100, 0, 3))
	f.Add(uint32(2), uint32(9), false, loadedBatch(5, 100, 0, 1))
	f.Fuzz(func(t *testing.T, from, to uint32, compacted bool, data []byte) {
		if data = slices.Clone(data); len(data) >= batch.HeaderSize {
			binary.LittleEndian.PutUint32(data[8:], uint32(len(data))) // the length field
			batch.Of(data).Sign()
		}
		s := NewState(storage.Incarnation{1})
		s.next = storage.Offset(from)
		entries, err := LoadEntries(access.Chunk{From: s.next, To: storage.Offset(to), Batches: data}, s.incarnation, compacted, cutoffAt500, new(batch.Records))
		if err != nil {
			require.ErrorIs(t, err, record.ErrCorruptBatch)
			return
		}
		for _, e := range entries {
			e.SetStamp(500) // the batcher keeps stamps in order
			require.NoError(t, s.Apply(s.index+1, storage.EntryNormal, e.Bytes()).Err)
		}
		require.EqualValues(t, to, s.next)
	})
}
