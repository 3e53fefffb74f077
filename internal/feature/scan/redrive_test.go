package scan_test

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/testkit/feature"
)

func TestAViewSkipsRedrivenLettersAndStillCatchesUp(t *testing.T) {
	run(t, 1, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		q := f.QueueWithLetters("orders")
		f.Write("orders", 0, feature.Words("a b")...)
		f.Redrive(q, 2)
		require.Equal(t, "a b", f.Text("orders"))

		// The letters are the last records, so no record takes the reader to the end.
		r := f.open(stele.TopicReaderConfig{Topics: orders})
		v := follow(f.Ctx, r, 0)
		synctest.Wait()
		f.caughtUp(v)
		require.Zero(t, f.lag(r))
	})
}

func TestACursorPassesRedrivenLetters(t *testing.T) {
	run(t, 1, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		read := func(from stele.Cursor) (text string, _ stele.Cursor) {
			r := f.open(stele.TopicReaderConfig{Topics: orders, Cursor: from, StopAtEnd: true})
			for record, err := range r.Records(f.Ctx) {
				require.NoError(t, err)
				text += string(record.Value)
			}
			return text, r.Cursor()
		}

		q := f.QueueWithLetters("orders")
		f.Write("orders", 0, feature.Words("a")...)
		f.Redrive(q, 1)
		text, cursor := read("")
		require.Equal(t, "a", text)

		require.NoError(t, f.Current().DeleteQueue(f.Ctx, "orders", "q"))
		f.trim("orders", 0, 2) // the removal of the letter is no gap
		f.Write("orders", 0, feature.Words("b")...)
		text, _ = read(cursor)
		require.Equal(t, "b", text)
	})
}

// Release 0.12.0 copied letters to compacted children, in which they replace the originals.
func TestARedrivenLetterInACompactedTopicIsRead(t *testing.T) {
	run(t, 1, stele.TopicConfig{Compact: true}, func(t *testing.T, f *fixture) {
		letter := feature.Keyed("a")[0]
		letter.Headers = []stele.Header{{Key: "stele-redrive", Value: []byte("parent/q")}}
		f.Ctx = admit.KeepSkipHeaders(f.Ctx)
		f.Write("orders", 0, letter)

		got := f.Read("orders")
		require.Len(t, got, 1)
		require.Equal(t, letter.Headers, got[0].Headers)
	})
}

func TestAReaderOfOnePartitionReturnsEveryOffset(t *testing.T) {
	run(t, 1, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		q := f.QueueWithLetters("orders")
		f.Write("orders", 0, feature.Words("a")...)
		f.Redrive(q, 1)

		r, err := f.Current().NewReader(f.Ctx, stele.TopicPartition{Topic: "orders"}, stele.FromOffset(1))
		require.NoError(t, err)
		defer r.Close()
		v, err := r.Fetch(f.Ctx, 1)
		require.NoError(t, err)
		require.True(t, v.Next())

		headers := v.Record().Headers
		require.Len(t, headers, 2)
		require.Equal(t, "stele-first-offset", headers[0].Key)
		require.Equal(t, stele.Header{Key: "stele-redrive", Value: []byte("orders/q")}, headers[1])
	})
}
