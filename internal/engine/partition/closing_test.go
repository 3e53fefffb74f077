package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

var closingIncarnation = storage.Incarnation{1}

func closingEntry(kind record.Kind, number uint64) []byte {
	return batch.NewClosing(kind, closingIncarnation, number, time.UnixMilli(1))
}

func oneRecord(p record.ProducerBatch) []byte {
	var b batch.Builder
	b.Reset(time.UnixMilli(1))
	b.Append(&record.Record{Value: []byte("v")})
	return b.Build(batch.Info{Incarnation: closingIncarnation, Producer: p})
}

// Retire, restore and seal entries of several deletions arrive repeatedly and in any order. The
// highest deletion number decides whether the partition is open. Nothing is appended between an
// acknowledged retire and its restore, or a later one. A replica loaded from a snapshot agrees.
//
// Property: I11, R11
func TestLateEntriesOfDeletionsChangeNothing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := NewState(closingIncarnation)
		var index storage.Index
		apply := func(data []byte) Decision {
			index++
			copied, err := ReadSnapshot(s.AppendSnapshot(nil), closingIncarnation)
			require.NoError(t, err)
			want := s.Apply(index, storage.EntryNormal, data)
			require.Equal(t, want, copied.Apply(index, storage.EntryNormal, data), "from a snapshot")
			require.Equal(t, s.AppendSnapshot(nil), copied.AppendSnapshot(nil))
			return want
		}
		var highest uint64 // twice the number, plus one if restored
		sealed := false
		for range rapid.IntRange(1, 40).Draw(t, "entries") {
			n := rapid.Uint64Range(1, 4).Draw(t, "number")
			switch rapid.IntRange(0, 30).Draw(t, "kind") {
			case 0:
				require.NoError(t, apply(batch.NewSeal(closingIncarnation, time.UnixMilli(1))).Err)
				sealed = true
			case 1, 2, 3, 4, 5, 6, 7, 8, 9, 10:
				d := apply(closingEntry(record.KindRetire, n))
				require.Equal(t, 2*n >= highest, d.Err == nil, "it says whether it is closed: %v", d.Err)
				highest = max(highest, 2*n)
			case 11, 12, 13, 14, 15, 16, 17, 18, 19, 20:
				d := apply(closingEntry(record.KindRestore, n))
				require.Equal(t, 2*n+1 >= highest&^1 && !sealed, d.Err == nil, "%v", d.Err)
				if !sealed {
					highest = max(highest, 2*n+1)
				}
			}
			d := apply(oneRecord(record.ProducerBatch{}))
			open := !sealed && (highest == 0 || highest%2 == 1)
			require.Equal(t, open, d.Verdict == storage.VerdictData, "sealed %v, highest %d: %v", sealed, highest, d.Err)
			switch {
			case sealed:
				require.ErrorIs(t, d.Err, record.ErrSealed)
			case !open:
				require.ErrorIs(t, d.Err, record.ErrRetired)
			}
			if d.Err != nil {
				require.Equal(t, raftlog.OutcomeRefused, raftlog.OutcomeOf(d.Err))
			}
		}
	})
}

// Producer state and the next offset survive an undelete.
//
// Property: P4, P1
func TestAProducerGoesOnBehindADeletion(t *testing.T) {
	s := NewState(closingIncarnation)
	index := storage.Index(0)
	apply := func(data []byte) Decision { index++; return s.Apply(index, storage.EntryNormal, data) }
	for i := range 3 {
		require.Equal(t, storage.VerdictData, apply(oneRecord(record.ProducerBatch{ID: 7, First: record.Sequence(i)})).Verdict)
	}
	require.NoError(t, apply(closingEntry(record.KindRetire, 1)).Err)
	require.ErrorIs(t, apply(oneRecord(record.ProducerBatch{ID: 7, First: 3})).Err, record.ErrRetired)
	require.ErrorIs(t, apply(oneRecord(record.ProducerBatch{ID: 7, First: 2})).Err, record.ErrRetired, "of a repetition it says nothing either")
	require.NoError(t, apply(closingEntry(record.KindRestore, 1)).Err)
	again := apply(oneRecord(record.ProducerBatch{ID: 7, First: 2}))
	require.Equal(t, storage.VerdictDuplicate, again.Verdict)
	require.Equal(t, storage.Offset(2), again.Base)
	next := apply(oneRecord(record.ProducerBatch{ID: 7, First: 3}))
	require.Equal(t, storage.VerdictData, next.Verdict)
	require.Equal(t, storage.Offset(3), next.Base)
}

// A log start is refused after a retire, but applies after a restore or a seal.
//
// Property: S9, X1
func TestNothingIsRemovedBehindADeletion(t *testing.T) {
	s := NewState(closingIncarnation)
	index := storage.Index(0)
	apply := func(data []byte) Decision { index++; return s.Apply(index, storage.EntryNormal, data) }
	begin := func(i storage.Index) []byte {
		return batch.NewLogStart(closingIncarnation, storage.LogStart{Index: i, Term: 1, Offset: storage.Offset(i)}, time.UnixMilli(1))
	}
	for range 4 {
		require.Equal(t, storage.VerdictData, apply(oneRecord(record.ProducerBatch{})).Verdict)
	}
	require.Equal(t, storage.Index(1), apply(begin(1)).start.Index)
	require.NoError(t, apply(closingEntry(record.KindRetire, 1)).Err)
	late := apply(begin(2))
	require.ErrorIs(t, late.Err, record.ErrRetired)
	require.Zero(t, late.start)
	require.NoError(t, apply(closingEntry(record.KindRestore, 1)).Err)
	require.Equal(t, storage.Index(2), apply(begin(2)).start.Index)
	require.NoError(t, apply(batch.NewSeal(closingIncarnation, time.UnixMilli(1))).Err)
	require.Equal(t, storage.Index(3), apply(begin(3)).start.Index)
}

func TestDeletionZeroIsRefused(t *testing.T) {
	for _, kind := range []record.Kind{record.KindRetire, record.KindRestore} {
		p, err := New(Config{Topic: "orders", Incarnation: closingIncarnation})
		require.NoError(t, err)
		require.ErrorIs(t, p.SetClosing(kind, 0, func(error) {}), raftlog.ErrRefused)
	}
	s := NewState(closingIncarnation)
	s.closing = closing{last: 1}
	data := s.AppendSnapshot(nil)
	data[4] = 0 // the deletion
	_, err := ReadSnapshot(data, closingIncarnation)
	require.ErrorIs(t, err, errCorruptSnapshot)
}
