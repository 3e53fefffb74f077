package copystate

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

var stream = Stream{Source: ext.Partition{Incarnation: storage.Incarnation{7}, Index: 3}, Channel: 1}

// Batches are regrouped, delayed and repeated, and most responses are lost.
func TestRecordsArriveOnceInOrder(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	s := newState()
	var sent []Span
	var confirmed, appended uint64
	for confirmed < 2000 {
		sent = append(sent, Span{stream, Mark{0, confirmed + 1}, Mark{0, confirmed + 1 + rng.Uint64N(9)}})
		if span := sent[len(sent)-1-rng.IntN(min(len(sent), 10))]; s.Admit(span.Append(nil), 0) == nil {
			require.Equal(t, appended+1, span.First.Sequence)
			appended = span.Last.Sequence
		}
		if rng.IntN(3) == 0 {
			confirmed = s.last[stream].Sequence
		}
	}
	require.NoError(t, s.Admit(Span{stream, Mark{1, 1}, Mark{1, 1}}.Append(nil), 0), "a recovered source reuses sequences")
}

func TestStreamsAreBounded(t *testing.T) {
	s := newState()
	open := func(channel uint64) error {
		return s.Admit(Span{Stream{stream.Source, channel}, Mark{0, 1}, Mark{0, 1}}.Append(nil), 0)
	}
	for channel := range uint64(maxStreams) {
		require.NoError(t, open(channel))
	}
	require.ErrorIs(t, open(maxStreams), errFull)
	_, err := s.Apply(ext.Entry{}, append([]byte{version}, stream.Source.Incarnation[:]...))
	require.NoError(t, err)
	require.NoError(t, open(maxStreams))
}

func FuzzAdmit(f *testing.F) {
	s, span := newState(), Span{stream, Mark{0, 1}, Mark{1, 300}}.Append(nil)
	f.Add(s.Append(nil), span)
	require.NoError(f, s.Admit(span, 0))
	f.Add(s.Append(nil), span[1:])
	f.Fuzz(func(t *testing.T, state, span []byte) {
		m, err := Decode(state)
		if err != nil {
			return
		}
		_ = m.(*State).Admit(span, 0)
		restored, err := Decode(m.Append(nil))
		require.NoError(t, err)
		require.Equal(t, m, restored)
	})
}
