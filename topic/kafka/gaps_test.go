package kafka

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/testkit/feature"
)

func TestAGroupIsCommittedPastTheRedrivenRecordsAtTheEnd(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		q := f.QueueWithLetters("t")
		f.Write("t", 0, feature.Words("a b")...)
		f.Redrive(q, 2)

		member := &consumer{client: f.dial(0)}
		form(t, member)
		outside := &consumer{client: f.dial(0), generation: -1}
		require.Zero(t, member.store("g", "t", 2, "note"))
		require.Zero(t, outside.store("behind", "t", 1, ""))
		require.Zero(t, outside.store("late", "t", 1, ""))

		require.Empty(t, member.consume(fetchRequest("t", 2)))
		time.Sleep(time.Second)
		require.Equal(t, []any{4, "note"}, outside.offsets("g")["t"])

		// This client commits its last record only after retention has removed the gap.
		require.NoError(t, f.Current().DeleteQueue(f.ctx, "t", "q"))
		require.NoError(t, f.Current().DeleteRecords(f.ctx, stele.TopicPartition{Topic: "t"}, 4))
		time.Sleep(time.Minute)
		require.Zero(t, outside.store("late", "t", 2, ""))
		time.Sleep(time.Minute / 2)
		require.Equal(t, []any{4, ""}, outside.offsets("late")["t"])
		require.Equal(t, []any{1, ""}, outside.offsets("behind")["t"], "it has lost a record, and its client must learn that")
	})
}

func TestAGapGrowsOnlyByTheGapsThatItTouches(t *testing.T) {
	old := gap{from: 10, end: 20, isLast: true}
	for _, c := range []struct{ seen, want gap }{
		{gap{from: 20, end: 30}, gap{from: 10, end: 30}},
		{gap{from: 5, end: 10}, gap{from: 5, end: 20, isLast: true}},
		{gap{from: 21, end: 30, isLast: true}, gap{from: 21, end: 30, isLast: true}},
		{gap{from: 5, end: 9}, old},
	} {
		require.Equal(t, c.want, c.seen.after(old), "%+v", c.seen)
	}
}

func TestAGapIsCheckedLessAndLessOften(t *testing.T) {
	seen := time.Now()
	s := newGaps()
	s.add(ext.Partition{}, gap{end: 1, isLast: true, seen: seen})

	var age time.Duration
	checks := 0
	for wait := s.forget(seen); wait > 0; wait = s.forget(seen.Add(age)) {
		age += wait
		checks++
	}
	require.GreaterOrEqual(t, age, gapMemory)
	require.Less(t, checks, 25)
	require.Empty(t, s.last())
}
