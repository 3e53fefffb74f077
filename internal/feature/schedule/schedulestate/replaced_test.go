package schedulestate

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/feature/schedule/recurring"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

func TestAReplacementSupersedesOnlyTheBacklogOfAnEarlierRule(t *testing.T) {
	own, restored := storage.Incarnation{1}, storage.Incarnation{2}
	at := func(hour int) time.Time { return time.Unix(int64(hour)*3600, 0) }
	earlier, current := recurring.CatchUp(own, at(0)), recurring.CatchUp(own, at(10))

	for name, tc := range map[string]struct {
		last, next, due int // hours; the rule was replaced at 10
		record          topic.Record
		want            bool
	}{
		"before the last":              {9, 24, 8, earlier, true},
		"the last":                     {9, 24, 9, earlier, false},
		"the last, while one is due":   {8, 9, 8, earlier, true},
		"after the new rule has run":   {24, 48, 9, earlier, true},
		"of a later rule":              {24, 48, 11, recurring.CatchUp(own, at(11)), false},
		"the clocks were set back":     {9, 24, 2, current, false},
		"from a backup":                {9, 24, 8, recurring.CatchUp(restored, at(0)), false},
		"a run that an operator began": {9, 24, 8, topic.Record{}, false},
	} {
		tc.record.Timestamp = at(tc.due)
		require.Equal(t, tc.want, recurring.ReplacementOf(own, current, at(tc.last), at(tc.next)).Supersedes(tc.record), name)
	}
}
