package mirrorstate

import (
	"encoding/binary"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/topic/record"
)

func batchFromShop(valueSize int) []byte {
	var b batch.Builder
	b.Reset(time.Time{})
	b.Append(&record.Record{Value: make([]byte, valueSize), Headers: []record.Header{{Key: SourceHeader, Value: []byte("shop")}}})
	return b.Build(batch.Info{Codec: record.CodecZstd})
}

func TestTheCheckOfSourceHeadersBoundsItsDecompression(t *testing.T) {
	batches := slices.Repeat([][]byte{batchFromShop(1 << 20)}, 64)
	require.NoError(t, checkSourceHeaders("shop", batches[:48]), "the largest request of a sender")
	require.ErrorContains(t, checkSourceHeaders("shop", batches), "more than 64 MiB")
}

func TestTheCheckOfSourceHeadersRejectsRecordsThatItCannotRead(t *testing.T) {
	b := batch.Of(batchFromShop(1000))
	const offRecordsSize = 36
	binary.LittleEndian.PutUint32(b.Bytes()[offRecordsSize:], uint32(b.RecordsSize()-1))
	b.Sign()
	require.ErrorIs(t, checkSourceHeaders("shop", [][]byte{b.Bytes()}), record.ErrCorruptBatch)
}

func BenchmarkCheckSourceHeaders(b *testing.B) {
	batches := [][]byte{batchFromShop(1000)}
	b.ReportAllocs()
	for b.Loop() {
		require.NoError(b, checkSourceHeaders("shop", batches))
	}
}
