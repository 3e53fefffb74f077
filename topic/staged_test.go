package topic

import (
	"encoding/binary"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/stage"
)

// loadedBatch returns a batch of another topic with records at the given deltas.
func loadedBatch(base storage.Offset, stamp int64, deltas ...uint32) []byte {
	var b BatchBuilder
	b.Reset(time.UnixMilli(stamp))
	for _, b.count = range deltas {
		b.Append(&Record{Key: []byte("k")})
	}
	out := Batch{b.Build(BatchInfo{Incarnation: storage.Incarnation{9}, Producer: ProducerBatch{ID: 4, First: 7}})}
	if int(out.Count()) > len(deltas) {
		out = out.withClause(clauseCompacted, []byte{3, 1})
	}
	out.setBaseOffset(base)
	return out.data
}

func TestLoadedEntriesApplyOnce(t *testing.T) {
	const far = math.MaxUint32 + 10
	to := storage.Incarnation{1}
	chunk := stage.Chunk{To: far + 5, Batches: slices.Concat(loadedBatch(far, 100, 0, 3), loadedBatch(far+4, 900, 0))}
	entries, err := loadEntries(chunk, to, true, 500, new(BatchRecords))
	require.NoError(t, err)
	require.Len(t, entries, 4, "two holes and two batches")
	require.Equal(t, []int64{100, 500}, []int64{entries[2].Stamp(), entries[3].Stamp()})

	s := newPartitionState(to)
	require.Error(t, loadError(s.apply(1, storage.EntryNormal, entries[1].data).err), "out of order")
	for _, e := range entries {
		require.Equal(t, storage.VerdictData, s.apply(s.index+1, storage.EntryNormal, e.data).verdict)
		again := s.apply(s.index+1, storage.EntryNormal, e.data)
		require.Equal(t, storage.VerdictRefused, again.verdict)
		require.NoError(t, loadError(again.err))
	}
	require.Equal(t, chunk.To, s.next)

	_, err = loadEntries(chunk, to, false, 500, new(BatchRecords))
	require.ErrorIs(t, err, ErrCorruptBatch, "a hole inside a batch of a plain topic")
	chunk.To++
	_, err = loadEntries(chunk, to, true, 500, new(BatchRecords))
	require.ErrorIs(t, err, ErrCorruptBatch, "a compacted partition that ends with a hole")
}

// Whatever chunk is accepted becomes valid entries that take exactly its offsets.
func FuzzLoadEntries(f *testing.F) {
	f.Add(uint32(0), uint32(9), true, loadedBatch(5, 100, 0, 3))
	f.Add(uint32(2), uint32(9), false, loadedBatch(5, 100, 0, 1))
	f.Fuzz(func(t *testing.T, from, to uint32, compacted bool, data []byte) {
		if data = slices.Clone(data); len(data) >= batchHeader {
			binary.LittleEndian.PutUint32(data[offLength:], uint32(len(data)))
			Batch{data}.sign()
		}
		s := newPartitionState(storage.Incarnation{1})
		s.next = storage.Offset(from)
		entries, err := loadEntries(stage.Chunk{From: s.next, To: storage.Offset(to), Batches: data}, s.incarnation, compacted, 500, new(BatchRecords))
		if err != nil {
			require.ErrorIs(t, err, ErrCorruptBatch)
			return
		}
		for _, e := range entries {
			e.setStamp(500) // the batcher keeps stamps in order
			require.NoError(t, s.apply(s.index+1, storage.EntryNormal, e.data).err)
		}
		require.EqualValues(t, to, s.next)
	})
}
