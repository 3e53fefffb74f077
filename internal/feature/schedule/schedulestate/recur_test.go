package schedulestate

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/feature/schedule/recurring"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

func utc(t testing.TB, text string) time.Time {
	at, err := time.Parse("2006-01-02T15:04", text)
	require.NoError(t, err)
	return at
}

func TestOccurrences(t *testing.T) {
	// In 2027, Berlin goes from 02:00 to 03:00 on March 28 and back on October 31, both at 01:00 UTC.
	for _, tc := range []struct{ rule, times string }{ // in UTC; each is the next after the one before
		{"@every 90m", "2027-01-01T00:10 2027-01-01T01:30 2027-01-01T03:00"},
		{"@monthly", "2027-01-31T12:00 2027-02-01T00:00 2027-03-01T00:00"},
		{"0 0 L * *", "2028-01-31T00:00 2028-02-29T00:00 2028-03-31T00:00"},
		{"0 0 13 * FRI", "2027-01-07T00:00 2027-01-08T00:00 2027-01-13T00:00 2027-01-15T00:00"},
		{"0 0 29 2 *", "2096-02-29T00:00 2104-02-29T00:00"},
		{"CRON_TZ=Europe/Berlin 0 9 1 * *", "2027-02-15T00:00 2027-03-01T08:00 2027-04-01T07:00"},
		{"CRON_TZ=Europe/Berlin 30 2 * * *", "2027-03-27T01:30 2027-03-28T01:00 2027-03-29T00:30"},
		{"CRON_TZ=Europe/Berlin 30 2 * * *", "2027-10-30T00:30 2027-10-31T00:30 2027-11-01T01:30"},
		{"CRON_TZ=Europe/Berlin 30 2 * * *", "2027-10-31T01:10 2027-11-01T01:30"},
		{"CRON_TZ=Europe/Berlin 0,30 2,3 * * *", "2027-03-28T00:00 2027-03-28T01:00 2027-03-28T01:30 2027-03-29T00:00"},
		{"CRON_TZ=Europe/Berlin 30 * * * *", "2027-03-28T00:00 2027-03-28T00:30 2027-03-28T01:30"},
		{"CRON_TZ=Europe/Berlin 30 * * * *", "2027-10-31T00:00 2027-10-31T00:30 2027-10-31T01:30 2027-10-31T02:30"},
		{"CRON_TZ=America/Sao_Paulo @daily", "2017-10-14T03:00 2017-10-15T03:00 2017-10-16T02:00"}, // skips midnight
		{"CRON_TZ=Europe/Berlin 0 9 1 * *", "2040-12-31T12:00 2041-01-01T08:00 2041-02-01T08:00"},  // a leap year
		{"CRON_TZ=Europe/Berlin 0 9 1 7 *", "2040-12-01T12:00 2041-07-01T07:00"},
	} {
		times := strings.Fields(tc.times)
		for i, want := range times[1:] {
			for _, after := range []time.Time{utc(t, times[i]), utc(t, want).Add(-time.Millisecond)} {
				got, err := FirstOccurrence("Repeat", tc.rule, after)
				require.NoError(t, err)
				require.Equal(t, utc(t, want), got.UTC(), "%s after %v", tc.rule, after)
			}
		}
	}
}

var badRules = []string{
	"", "* * * *", "0 * * * * *", "61 * * * *", "0 0 30 2 *", "@every 999ms", "@every -1h", "@every 1y", "@every 3661d", "@every 1.0001s", "@manual",
	"CRON_TZ=Mars/Olympus @daily", "CRON_TZ=Local @daily", "CRON_TZ=UTC @every 1h", "CRON_TZ=", strings.Repeat("1,", MaxRule) + "1 * * * *",
}

func TestBadRules(t *testing.T) {
	for _, text := range badRules {
		_, err := FirstOccurrence("Repeat", text, time.Unix(1<<30, 0))
		require.ErrorAs(t, err, new(*metastore.InvalidError), text)
	}
}

func FuzzRule(f *testing.F) {
	for _, text := range append(badRules, "@every 1s", "CRON_TZ=Australia/Lord_Howe */7 2 L * 1-5") {
		f.Add(text, uint32(1<<31))
	}
	f.Fuzz(func(t *testing.T, text string, seconds uint32) {
		now := time.Unix(int64(seconds), 0)
		if first, err := FirstOccurrence("Repeat", text, now); err == nil {
			require.True(t, first.After(now))
		}
	})
}

func TestOnlyTheLatestOfLongMissedOccurrencesIsChosen(t *testing.T) {
	for _, tc := range []struct{ rule, first, now, want string }{
		{"* * * * *", "2027-01-01T00:00", "2027-01-01T00:01", "2027-01-01T00:00"},
		{"* * * * *", "2027-01-01T00:00", "2027-01-01T00:02", "2027-01-01T00:02"},
		{"@every 1s", "2007-01-01T00:00", "2027-01-01T00:02", "2027-01-01T00:02"},
		{"@monthly", "2027-01-01T00:00", "2027-01-20T00:00", "2027-01-01T00:00"},
		{"* 3 1 * *", "2027-01-01T03:00", "2027-06-20T00:00", "2027-06-01T03:59"},
	} {
		r, err := parseRule(tc.rule)
		require.NoError(t, err)
		require.Equal(t, utc(t, tc.want), r.choose(utc(t, tc.first), utc(t, tc.now), 1).UTC(), "%+v", tc)
	}
}

func TestSeveralMissedOccurrencesAreKept(t *testing.T) {
	for _, tc := range []struct{ rule, first, now, want string }{
		{"@daily", "2027-01-01T00:00", "2027-01-02T12:00", "2027-01-01T00:00"},
		{"@daily", "2027-01-01T00:00", "2027-01-03T12:00", "2027-01-01T00:00"},
		{"@daily", "2027-01-01T00:00", "2027-01-04T00:00", "2027-01-02T00:00"},
		{"@every 1m", "2007-01-01T00:00", "2027-01-01T00:02", "2027-01-01T00:00"},
	} {
		r, err := parseRule(tc.rule)
		require.NoError(t, err)
		require.Equal(t, utc(t, tc.want), r.choose(utc(t, tc.first), utc(t, tc.now), 3).UTC(), "%+v", tc)
	}
}

func TestOnlyAJobThatWasDeclaredInThisSchedulerCatchesUp(t *testing.T) {
	own, restored := storage.Incarnation{1}, storage.Incarnation{2}
	since := utc(t, "2027-01-01T00:00")
	job := Item{Record: recurring.CatchUp(own, since)}

	require.Equal(t, recurring.MaxMissed, job.keepMissed(own, since))
	require.Equal(t, 1, job.keepMissed(restored, since), "the service has not started since the restore")
	require.Equal(t, 1, job.keepMissed(own, since.Add(-time.Hour)), "it has, before the scheduler got to the item")
	require.Equal(t, 1, new(Item).keepMissed(own, since))
}

func declaration(id, rule string, now, first uint64) []byte {
	return Put([]Item{{ID: id, Topic: Topic{storage.Incarnation{1}, 1}, At: first, Repeat: rule, Record: topic.Record{Value: []byte("v")}}}, now, false)
}

func recurSamples() [][]byte {
	return [][]byte{
		declaration("d", "@every 1s", 500, 1000),
		command{op: opRecur, advances: []advance{{slot{repeatBase + 1000, 1}, 1000, 2000}}}.encode(),
		Put([]Item{{ID: "d", Topic: Topic{storage.Incarnation{1}, 1}, Delay: 5}}, 0, true),
	}
}

func TestDeclarationsNeitherRepeatNorDropAnOccurrence(t *testing.T) {
	s, offset := open(t), 0
	do := func(command []byte) { offset++; apply(t, s, offset, command) }
	plan := func(now int64) (p recurPlan) {
		p, err := view(s.(*store).DB, func(t *tables) recurPlan {
			cutoff := func(age time.Duration) int64 { return now - age.Milliseconds() }
			return t.planRecur(storage.Incarnation{}, t.header().repeatFloor, time.UnixMilli(now), cutoff)
		})
		require.NoError(t, err)
		return p
	}
	recur := func(now int64) []byte { return command{op: opRecur, advances: plan(now).advances}.encode() }
	expect := func(occurrences, last, next uint64) {
		t.Helper()
		response, _ := s.Query(t.Context(), []byte("d"))
		it, err := ReadItem(response)
		require.NoError(t, err)
		h, _ := view(s.(*store).DB, (*tables).header)
		require.Equal(t, []uint64{occurrences, last, next}, []uint64{h.Waiting - 2, it.Last, it.At})
	}
	do(declaration("stuck", "CRON_TZ=Unknown/Here @daily", 0, 1))
	require.Error(t, plan(10).err)

	do(declaration("d", "@every 2s", 500, 2000))
	do(declaration("d", "@every 2s", 2001, 4000)) // a restart just after the time
	expect(0, 0, 2000)
	twice := recur(2002)
	do(twice)
	do(twice) // from a deposed leader
	expect(1, 2000, 4000)

	do(declaration("d", "@every 1s", 1999, 2000)) // another rule, delayed on its way
	do(recur(2100))
	expect(1, 2000, 3000)

	do(declaration("d", "@every 5s", 3001, 5000)) // another rule, while an occurrence is due
	do(recur(3002))
	expect(2, 3000, 5000)

	do(Cancel("stuck"))
	do(Cancel("d"))
	h, _ := view(s.(*store).DB, (*tables).header)
	require.Zero(t, h.repeatFloor)
}
