package feature

import (
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

// Redrive rejects the next n jobs of a queue, which must have a dead-letter topic, and sends them back to it.
func (f *Fixture) Redrive(q *stele.Queue, n int) {
	f.Helper()
	for left := n; left > 0; {
		jobs, err := q.Receive(f.Ctx, min(left, 100))
		require.NoError(f, err)
		require.NoError(f, q.Reject(f.Ctx, jobs...))
		left -= len(jobs)
	}

	f.Until("the dead letters have arrived", func() bool {
		waiting, _ := q.CountLetters(f.Ctx)
		return waiting == n
	})
	f.OK(q.Redrive(f.Ctx))
}

// QueueWithLetters creates the queue "q" on a topic, and its dead-letter topic "dead".
func (f *Fixture) QueueWithLetters(topic string) *stele.Queue {
	f.Helper()
	f.Create("dead", stele.TopicConfig{})
	q, err := f.Current().CreateQueue(f.Ctx, topic, "q", stele.QueueConfig{DeadLetter: "dead"})
	require.NoError(f, err)
	return q
}

// ReadRaw is like Read, but includes the dead letters that were redriven. Compaction must not have removed
// the last record of a partition.
func (f *Fixture) ReadRaw(topic string) (records []stele.Record) {
	f.Helper()
	ranges, err := f.Current().Offsets(f.Ctx, topic)
	require.NoError(f, err)

	for p, offsets := range ranges {
		if offsets.Start == offsets.End {
			continue
		}

		r, err := f.Current().NewReader(f.Ctx, stele.TopicPartition{Topic: topic, Partition: uint32(p)}, stele.FromStart())
		require.NoError(f, err)
		for record, err := range r.Records(f.Ctx) {
			require.NoError(f, err)
			records = append(records, record.Record)
			if record.Offset+1 >= offsets.End {
				break
			}
		}
		r.Close()
	}
	return records
}

// RawText is like Text for the records that ReadRaw finds.
func (f *Fixture) RawText(topic string) string {
	f.Helper()
	var values []string
	for _, r := range f.ReadRaw(topic) {
		values = append(values, string(r.Value))
	}
	return strings.Join(values, " ")
}
