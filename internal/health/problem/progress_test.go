package problem

import (
	"fmt"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestJudge(t *testing.T) {
	now := time.Unix(1e9, 0)
	ago := func(minutes time.Duration) time.Time { return now.Add(-minutes * time.Minute) }
	rule := Rule{Absent: JobsWaiting, Hung: HandlerHung, Failing: JobsFailing, Failures: 3, Lapse: time.Hour}

	for name, c := range map[string]struct {
		facts Progress
		want  string
	}{
		"idle":               {},
		"briefly unattended": {Progress{Due: ago(4)}, ""},
		"unattended":         {Progress{Due: ago(5)}, "jobs_waiting"},
		"slow":               {Progress{Deadline: ago(-1)}, ""},
		"overdue":            {Progress{Deadline: now}, "handler_hung"},
		"failing":            {Progress{Failures: 3, FirstFailure: ago(11), LastFailure: ago(1)}, "jobs_failing"},
		"unlucky":            {Progress{Failures: 2, FirstFailure: ago(11), LastFailure: ago(1)}, ""},
		"slow after a burst": {Progress{Failures: 9, FirstFailure: ago(11), LastFailure: ago(10)}, ""},
		"blocked by a burst": {Progress{Failures: 9, FirstFailure: ago(11), LastFailure: ago(10), Blocked: true}, "jobs_failing"},
		"ceased":             {Progress{Failures: 9, FirstFailure: ago(99), LastFailure: ago(61)}, ""},
	} {
		for _, at := range []time.Time{now, ago(1000)} {
			p, stopped := rule.Judge(Subject{}, c.facts.Shift(now, at), at)
			require.Equal(t, c.want, p.Code, name)
			require.Equal(t, c.want != "", stopped, name)
		}
	}
}

func TestCallsHangOnlyIfNoneReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewList("a")
		calls := l.Calls(Subject{Worker: "w"}, time.Minute)
		for range 2 {
			for range 3 {
				calls.Begin()
				require.Empty(t, l.Own())
				time.Sleep(59 * time.Second)
				require.Empty(t, l.Own())
				calls.End()
			}

			calls.Begin()
			require.Empty(t, l.Own())
			time.Sleep(time.Minute)
			require.Len(t, l.Own(), 1)

			calls.End()
			require.Empty(t, l.Own())
			require.Empty(t, l.calls)
		}
	})
}

func TestSingleFailuresDisplaceNoStreak(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewList("a")
		for range streakFailures {
			require.Empty(t, l.Own())
			l.Failed(CallsFailing, Subject{Topic: "orders"}, "deleted")
			time.Sleep(time.Minute)
		}
		for i := range 10 * maxStreaks {
			l.Failed(CallsFailing, Subject{Topic: fmt.Sprint(i)}, "not found")
		}
		require.Len(t, l.streaks.open, maxStreaks)
		require.Len(t, l.Own(), 1)

		time.Sleep(noteLapse)
		require.Empty(t, l.Own())
		time.Sleep(streakMemory)
		require.Empty(t, l.Own())
		require.False(t, l.streaks.present.Load())
	})
}

func TestAcceptedProblemsHideNoOthers(t *testing.T) {
	accepted, err := ParseAcceptances([]string{"partition_blocked,group=old%20one"})
	require.NoError(t, err)
	l := NewList("a")
	l.SetAccepted(accepted)
	for i := range PerCode + 5 {
		l.Track(PartitionBlocked).Fail(Subject{Group: "old one", Topic: fmt.Sprint(i)}, io.EOF)
	}
	l.Track(PartitionBlocked).Fail(Subject{Group: "other"}, io.EOF)
	l.SetClient("", 1, []Problem{{Code: WorkerFailing.Code, Accepted: true}}) // a client accepts nothing

	all := l.All()
	require.Len(t, all, PerCode+2)
	for i, p := range all {
		require.Equal(t, i >= 2, p.Accepted)
	}
}

func TestARetiredCodeCanStillBeAccepted(t *testing.T) {
	_, err := ParseAcceptances([]string{"node_outdated,node=a", "traffic_unencrypted"})
	require.NoError(t, err)
}

func TestInvalidAcceptances(t *testing.T) {
	for _, suffix := range []string{"s", ",", ",topic", ",topic=", ",name=a", ",topic=a,topic=b", ",group=%"} {
		_, err := ParseAcceptances([]string{"jobs_waiting" + suffix})
		require.ErrorContains(t, err, "jobs_waiting"+suffix)
	}
}
