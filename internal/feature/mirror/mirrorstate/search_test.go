package mirrorstate

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// A sparseLog leads a partition whose records are all from shop. The fingerprint of each is its offset plus 1.
type sparseLog struct {
	ext.Appender
	state      *State
	offsets    []storage.Offset
	start, end storage.Offset
	reads      int
}

func (l *sparseLog) Barrier(context.Context) error { return nil }

func (l *sparseLog) View(f func(ext.Machine)) { f(l.state) }

func (l *sparseLog) Bounds() (start, end storage.Offset, _ error) { return l.start, l.end, nil }

// Fetch returns the offsets of the next three records.
func (l *sparseLog) Fetch(from storage.Offset, _ int) (b []byte, _ error) {
	if from < l.start || from > l.end {
		return nil, &storage.OutOfRangeError{Start: l.start}
	}

	l.reads++
	i, _ := slices.BinarySearch(l.offsets, from)
	for _, offset := range l.offsets[i:min(i+3, len(l.offsets))] {
		b = binary.LittleEndian.AppendUint64(b, uint64(offset))
	}
	return b, nil
}

func scanOffsets(b []byte, visit func(storage.Offset, uint64, []record.Header)) error {
	for encoded := range slices.Chunk(b, 8) {
		offset := binary.LittleEndian.Uint64(encoded)
		visit(storage.Offset(offset), offset+1, []record.Header{{Key: SourceHeader, Value: []byte(shop.Name)}})
	}
	return nil
}

// newSparseLog returns a log with gaps at both ends, and with records at the edges of the ranges of a search.
func newSparseLog(t *testing.T, open ...Stream) (*sparseLog, *Server) {
	l := &sparseLog{state: stateOf(t, open...), start: 10, end: 9000}
	for offset := storage.Offset(12); offset < 8990; offset++ {
		if edge := (l.end - offset + 1) % firstRange; offset%97 == 12 || edge < 3 {
			l.offsets = append(l.offsets, offset)
		}
	}
	s := NewServer(ext.Env{}, l)
	s.scan = scanOffsets
	return l, s
}

// mayBeRemoved stands for the error of a search, and is not on the wire.
const mayBeRemoved = absent + 1

// decide repeats a search until it has a verdict. A sparseLog has removed records, so it says of none that it is absent.
func decide(t *testing.T, s *Server, l *sparseLog, sender Stream, fingerprint uint64) verdict {
	for {
		l.reads = 0
		response, err := s.Handle(t.Context(), sign(sender, encodeSearch(fingerprint)))
		require.LessOrEqual(t, l.reads, readsPerSearch)
		if errors.Is(err, wire.ErrTrimmed) {
			return mayBeRemoved
		}
		require.NoError(t, err)

		if v := verdict(response[0]); v != undecided {
			return v
		}
	}
}

func TestASearchFindsExactlyTheRecordsOfItsName(t *testing.T) {
	other := shop
	other.Name = "shop-18"
	l, s := newSparseLog(t, shop, other)

	for _, offset := range l.offsets {
		require.Equal(t, present, decide(t, s, l, shop, uint64(offset)+1), offset)
	}
	require.Equal(t, mayBeRemoved, decide(t, s, l, shop, 1))
	require.Equal(t, mayBeRemoved, decide(t, s, l, other, uint64(l.offsets[0])+1))
	require.Empty(t, s.searches)
}

func TestASearchEndsWhenRetentionOvertakesIt(t *testing.T) {
	l, s := newSparseLog(t, shop)
	fingerprint := uint64(l.offsets[0]) + 1
	response, err := s.Handle(t.Context(), sign(shop, encodeSearch(fingerprint)))
	require.NoError(t, err)
	require.Equal(t, []byte{byte(undecided)}, response)

	l.start = l.end
	require.Equal(t, mayBeRemoved, decide(t, s, l, shop, fingerprint))
}

func TestAbandonedSearchesAreBounded(t *testing.T) {
	_, s := newSparseLog(t, shop)
	for i := range uint64(maxSearches + 1) {
		s.noteSearch(searchKey{shop.ID(), i}, search{}, undecided)
	}
	require.LessOrEqual(t, len(s.searches), maxSearches)
}

func TestTheLastFingerprintIsFoundAcrossGaps(t *testing.T) {
	l, s := newSparseLog(t, shop)
	for before := range l.end + 1 {
		var want uint64
		if i, _ := slices.BinarySearch(l.offsets, before); i > 0 {
			want = uint64(l.offsets[i-1]) + 1
		}

		response, err := s.Handle(t.Context(), encodeLastFingerprint(before))
		require.NoError(t, err)
		require.Equal(t, binary.AppendUvarint(nil, want), response, before)
	}
}
