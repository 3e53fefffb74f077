package scan_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

func (f *fixture) lag(r *stele.TopicReader) int64 {
	f.Helper()
	lag, err := r.Lag(f.Ctx)
	require.NoError(f, err)
	return lag
}

func TestLag(t *testing.T) {
	run(t, 1, stele.TopicConfig{Partitions: 2}, func(t *testing.T, f *fixture) {
		f.write("orders", 5, 0, 1)
		f.trim("orders", 0, 3)
		r := f.open(stele.TopicReaderConfig{Topics: orders})
		require.EqualValues(t, 7, f.lag(r), "before the first loop")
		require.Zero(t, f.lag(f.open(stele.TopicReaderConfig{Topics: orders, Start: stele.FromEnd()})))

		left := int64(7)
		for _, err := range r.Records(f.Ctx) {
			require.NoError(t, err)
			require.Equal(t, left, f.lag(r), "the record in the body is unfinished")
			if left--; left == 2 {
				break
			}
		}

		time.Sleep(time.Minute)
		f.OK(f.Current().AddPartitions(f.Ctx, "orders", 3))
		f.write("orders", 10, 0, 2)
		require.EqualValues(t, 23, f.lag(r), "long after the loop has ended")
		require.EqualValues(t, 22, f.lag(f.open(stele.TopicReaderConfig{Topics: orders, Cursor: r.Cursor()})))

		v := follow(f.Ctx, r, 0)
		synctest.Wait()
		f.caughtUp(v)
		require.Zero(t, f.lag(r))

		r.Close()
		_, err := r.Lag(f.Ctx)
		require.ErrorIs(t, err, stele.ErrClosed)
	})
}

func TestLagFallsWhileACompactedTopicLoads(t *testing.T) {
	run(t, 1, stele.TopicConfig{Compact: true}, func(t *testing.T, f *fixture) {
		f.write("orders", 10, 0)
		require.NoError(t, f.Current().CompactTopic(f.Ctx, "orders"))

		r := f.open(stele.TopicReaderConfig{Topics: orders, StopAtEnd: true})
		for record, err := range r.Records(f.Ctx) {
			require.NoError(t, err)
			require.EqualValues(t, 10-record.Offset, f.lag(r))
		}
		require.Zero(t, f.lag(r))
	})
}
