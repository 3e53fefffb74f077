package batch

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/compact"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

func batchWithClauses() Batch {
	var b Builder
	b.Reset(time.UnixMilli(1000))
	b.Append(&record.Record{Key: []byte("k"), Value: []byte("v")})
	return Batch{b.Build(Info{Incarnation: storage.Incarnation{1}})}.WithCondition(7).WithClause(ClauseCompacted, compact.Origin{Clean: 300, Horizon: 5}.Encode())
}

func TestClauseFormat(t *testing.T) {
	b := batchWithClauses()
	want, err := os.ReadFile("testdata/batch-v2.hex")
	require.NoError(t, err)
	require.Equal(t, strings.TrimSpace(string(want)), hex.EncodeToString(b.data))
	require.NoError(t, CheckKnown(b.data))
	b.data[HeaderSize] = 200
	b.Sign()
	require.ErrorIs(t, CheckKnown(b.data), record.ErrNewerEntry)
}

func TestResumeClauseFormat(t *testing.T) {
	b := batchWithClauses().WithResume()
	want, err := os.ReadFile("testdata/batch-resume.hex")
	require.NoError(t, err)
	require.Equal(t, strings.TrimSpace(string(want)), hex.EncodeToString(b.data))
	require.NoError(t, b.CheckHeader())
	require.True(t, b.Resumes())
}

func FuzzClauses(f *testing.F) {
	f.Add(batchWithClauses().WithResume().data)
	f.Add(batchWithClauses().data)
	f.Fuzz(func(t *testing.T, data []byte) {
		if len(data) < HeaderSize {
			return
		}
		Of(data).Sign()
		newer := CheckKnown(data)
		if b, _, err := Read(data); err == nil {
			require.NoError(t, newer)
			_ = b.Conflict(0)
			_ = CheckDeletes(new(ext.Guard), 0, b.data)
			_ = new(Records).CheckProposal(b)
		}
	})
}

// An entry from a newer release stops the replica, while a malformed one is refused by all
// replicas alike.
func TestNewerEntries(t *testing.T) {
	incarnation := storage.Incarnation{1}
	entry := func(change func(Batch)) []byte {
		b := Batch{NewLogStart(incarnation, storage.LogStart{Index: 1, Term: 1}, time.UnixMilli(1))}
		change(b)
		b.Sign()
		return b.data
	}
	for name, c := range map[string]struct {
		data  []byte
		newer bool
	}{
		"a log start":   {entry(func(Batch) {}), false},
		"a seal":        {NewSeal(incarnation, time.UnixMilli(1)), false},
		"another kind":  {entry(func(b Batch) { b.data[offKind] = byte(newestKind) + 1 }), true},
		"another form":  {entry(func(b Batch) { b.data[offFormat]++ }), true},
		"kind 0":        {entry(func(b Batch) { b.data[offKind] = 0 }), true},
		"no batch":      {[]byte("not a batch"), false},
		"empty":         {nil, false},
		"two":           {append(NewSeal(incarnation, time.UnixMilli(1)), 1), false},
		"damaged":       {append(entry(func(b Batch) { b.data[offKind] = 9 })[:logStartSize-1], 77), false},
		"an older form": {entry(func(b Batch) { b.data[offFormat] = 0 }), true},
	} {
		err := CheckKnown(c.data)
		require.Equal(t, c.newer, err != nil, "%s: %v", name, err)
		if c.newer {
			require.ErrorIs(t, err, record.ErrNewerEntry)
		}
	}
	for name, spoil := range map[string]func(Batch){
		"no entry":  func(b Batch) { clear(b.data[offStartIndex:offStartTerm]) },
		"no term":   func(b Batch) { clear(b.data[offStartTerm:offStartOffset]) },
		"an offset": func(b Batch) { b.data[offStartOffset+7] = 0x80 },
		"records":   func(b Batch) { b.data[offCount] = 1 },
		"a codec":   func(b Batch) { b.data[offCodec] = 1 },
	} {
		_, _, err := Read(entry(spoil))
		require.ErrorIs(t, err, record.ErrCorruptBatch, name)
	}
}

func TestMalformedClosingEntries(t *testing.T) {
	for _, kind := range []record.Kind{record.KindRetire, record.KindRestore} {
		for name, spoil := range map[string]func(Batch) Batch{
			"deletion 0": func(b Batch) Batch { clear(b.data[offDeletion:]); return b },
			"records":    func(b Batch) Batch { b.data[offCount] = 1; return b },
			"a size":     func(b Batch) Batch { b.data[offRecordsSize] = 1; return b },
			"a codec":    func(b Batch) Batch { b.data[offCodec] = 1; return b },
			"no number": func(b Batch) Batch {
				binary.LittleEndian.PutUint32(b.data[offLength:], HeaderSize)
				return Of(b.data[:HeaderSize])
			},
			"a tail": func(b Batch) Batch {
				binary.LittleEndian.PutUint32(b.data[offLength:], closingSize+1)
				return Of(append(b.data, 0))
			},
		} {
			b := spoil(Batch{NewClosing(kind, storage.Incarnation{1}, 3, time.UnixMilli(1))})
			b.Sign()
			_, _, err := Read(b.data)
			require.ErrorIs(t, err, record.ErrCorruptBatch, fmt.Sprint(kind, name))
			require.NoError(t, CheckKnown(b.data), "and all builds that know it refuse it")
		}
		require.Equal(t, kind == record.KindRetire, IsEssential(NewClosing(kind, storage.Incarnation{1}, 1, time.UnixMilli(1)), nil), "it is taken in on a full disk")
	}
}

// A valid checksum says nothing about whether the body has the length that its kind needs.
func TestNoLengthOfAnyKindPanics(t *testing.T) {
	for kind := record.KindData; kind <= newestKind; kind++ {
		for size := range 64 {
			b := newBatch(kind, Info{}, make([]byte, size))
			b.Sign()

			var err error
			require.NotPanics(t, func() { _, _, err = Read(slices.Clip(b.data)) }, "kind %d, %d bytes", kind, size)
			if kind == record.KindLogStart {
				require.ErrorIs(t, err, record.ErrCorruptBatch)
			}
		}
	}
}
