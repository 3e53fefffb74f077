package batch_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

func entryWith(codec record.Codec, headers ...record.Header) []byte {
	var b batch.Builder
	b.Reset(time.UnixMilli(1))
	b.Append(&record.Record{Value: make([]byte, 1000), Headers: headers})
	return b.Build(batch.Info{Incarnation: storage.Incarnation{1}, Codec: codec})
}

func TestOnlyTheHeaderMarksARemoval(t *testing.T) {
	frees := record.Header{Key: "frees"} // other releases write this key too
	require.True(t, batch.IsRemoval(entryWith(record.CodecNone, frees)))
	require.True(t, batch.IsRemoval(entryWith(record.CodecS2, frees)))

	require.False(t, batch.IsRemoval(entryWith(record.CodecNone)))
	require.False(t, batch.IsRemoval(entryWith(record.CodecNone, record.Header{Key: "other"})))
	require.False(t, batch.IsRemoval(nil))
}

func FuzzIsRemoval(f *testing.F) {
	f.Add(entryWith(record.CodecNone, record.Header{Key: batch.RemovalHeader}))
	f.Fuzz(func(_ *testing.T, entry []byte) { batch.IsRemoval(entry) })
}
