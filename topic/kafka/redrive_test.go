package kafka

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
)

func TestAFetchLeavesOutRedrivenLettersAndGetsPastThem(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		fetch := func(version int16, offset int64) (batch kmsg.RecordBatch) {
			req := fetchRequest("t", offset)
			req.Version = version
			p := fetched(f.dial(0).do(req))[0]
			require.Zero(t, p.ErrorCode)
			if len(p.RecordBatches) > 0 {
				require.NoError(t, batch.ReadFrom(p.RecordBatches))
			}
			return batch
		}

		// The letters take several reads.
		const n = 8
		q := f.QueueWithLetters("t")
		f.Write("t", 0, slices.Repeat([]stele.Record{{Value: make([]byte, 400<<10)}}, n)...)
		f.Redrive(q, n)

		for offset := int64(n); offset < 2*n; {
			empty := fetch(11, offset)
			require.Equal(t, offset, empty.FirstOffset)
			require.Zero(t, empty.NumRecords)
			offset += int64(empty.LastOffsetDelta) + 1
			require.LessOrEqual(t, offset, int64(2*n))
		}

		began := time.Now()
		require.Zero(t, fetch(10, n), "an older client gets no empty batch")
		require.Equal(t, time.Second, time.Since(began), "and does not poll in a tight loop")

		f.Write("t", 0, valuesOf(1, 1)...)
		next := fetch(10, n)
		require.EqualValues(t, 2*n, next.FirstOffset)
		require.EqualValues(t, 1, next.NumRecords)
	})
}
