package topic

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

// What a build does not know stops it, and what is no batch is decided alike by
// all.
func TestNewerEntries(t *testing.T) {
	incarnation := storage.Incarnation{1}
	entry := func(change func(Batch)) []byte {
		b := Batch{newLogStart(incarnation, storage.LogStart{Index: 1, Term: 1}, time.UnixMilli(1))}
		change(b)
		b.sign()
		return b.data
	}
	for name, c := range map[string]struct {
		data  []byte
		newer bool
	}{
		"a log start":   {entry(func(Batch) {}), false},
		"a seal":        {newSeal(incarnation, time.UnixMilli(1)), false},
		"another kind":  {entry(func(b Batch) { b.data[offKind] = byte(newestKind) + 1 }), true},
		"another form":  {entry(func(b Batch) { b.data[offFormat]++ }), true},
		"kind 0":        {entry(func(b Batch) { b.data[offKind] = 0 }), true},
		"no batch":      {[]byte("not a batch"), false},
		"empty":         {nil, false},
		"two":           {append(newSeal(incarnation, time.UnixMilli(1)), 1), false},
		"damaged":       {append(entry(func(b Batch) { b.data[offKind] = 9 })[:logStartSize-1], 77), false},
		"an older form": {entry(func(b Batch) { b.data[offFormat] = 0 }), true},
	} {
		err := newerEntry(c.data)
		require.Equal(t, c.newer, err != nil, "%s: %v", name, err)
		if c.newer {
			require.ErrorIs(t, err, ErrNewerEntry)
		}
	}
	for name, spoil := range map[string]func(Batch){
		"no entry":  func(b Batch) { clear(b.data[offStartIndex:offStartTerm]) },
		"no term":   func(b Batch) { clear(b.data[offStartTerm:offStartOffset]) },
		"an offset": func(b Batch) { b.data[offStartOffset+7] = 0x80 },
		"records":   func(b Batch) { b.data[offCount] = 1 },
		"a codec":   func(b Batch) { b.data[offCodec] = 1 },
	} {
		_, _, err := ReadBatch(entry(spoil))
		require.ErrorIs(t, err, ErrCorruptBatch, name)
	}
	s := newPartitionState(incarnation)
	for i, start := range []storage.LogStart{{Index: 5, Term: 1}, {Index: 6, Term: 1}, {Index: 4, Term: 1, Offset: 1}, {Index: 4, Term: 1}} {
		d := s.apply(5, storage.EntryNormal, newLogStart(incarnation, start, time.UnixMilli(1)))
		require.Equal(t, i == 3, d.verdict == storage.VerdictControl, fmt.Sprint(start))
		require.Equal(t, i == 3, d.start == start)
	}
}
