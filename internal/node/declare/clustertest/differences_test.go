//go:build integration

package clustertest

import (
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// problemsAfter returns the codes and details that are listed after a time.
func problemsAfter(f *feature.Fixture, d time.Duration) (text string) {
	time.Sleep(d)
	f.Allow(time.Minute)
	all, err := f.Node(0).Problems(f.Ctx)
	require.NoError(f, err)
	for _, p := range all {
		text += p.Code + ": " + p.Detail + "\n"
	}
	return text
}

func TestALongerRetentionIsInForceOrAProblem(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		const short = 10 * time.Minute
		deploy := func(age time.Duration) time.Duration {
			return ensureTopic(f, stele.TopicConfig{Retention: stele.Retention{Age: age}}).Retention.Age
		}
		configure := func(age time.Duration) { f.OK(f.Node(0).SetRetention(f.Ctx, "t", stele.Retention{Age: age})) }
		const listed = `settings_unapplied: Retention.Age is "10m0s"`

		deploy(7 * day)
		require.Equal(f, 7*day, deploy(short))
		configure(short)
		require.Equal(f, short, deploy(7*day), "the old build restarts")
		require.Contains(f, problemsAfter(f, 70*time.Second), listed)
		deploy(short)
		require.Equal(f, 90*day, deploy(90*day), "the operator only did what the program declared")

		configure(100 * day)
		deploy(90 * day)
		require.Empty(f, problemsAfter(f, 70*time.Second), "an override that loses nothing")

		configure(short)
		require.Equal(f, short, deploy(90*day), "the operator's own choice")
		require.Contains(f, problemsAfter(f, 70*time.Second), listed)
		deploy(short)
		require.Empty(f, problemsAfter(f, time.Second))

		f.Use(f.Connect())
		require.Equal(f, short, deploy(90*day))
		require.Contains(f, problemsAfter(f, 2*time.Minute), `settings_unapplied: reported by user client-0: Retention.Age is "10m0s"`)
	})
}

func TestADifferenceIsListedAgainAfterAnUndelete(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		ensureTopic(f, stele.TopicConfig{Retention: stele.Retention{Age: 7 * day}})
		ensureTopic(f, stele.TopicConfig{Retention: stele.Retention{Age: day}})
		require.NoError(f, f.Node(0).DeleteTopic(f.Ctx, "t", stele.WithGrace(time.Hour)))
		require.NotContains(f, problemsAfter(f, 2*time.Minute), "settings_unapplied")

		f.OK(f.Node(0).UndeleteTopic(f.Ctx, "t"))
		require.Contains(f, problemsAfter(f, 2*time.Minute), "settings_unapplied")
	})
}

func TestTheSettingsOfAWithdrawnCanaryAreAProblem(t *testing.T) {
	longtest.SkipSlow(t)
	feature.Run(t, 3, func(f *feature.Fixture) {
		deploy := func(node int, d time.Duration) {
			f.Via = node
			ensureTopic(f, stele.TopicConfig{})
			ensureQueue(f, stele.QueueConfig{Timeout: d})
		}
		deploy(0, time.Hour)
		deploy(1, time.Second)
		require.Empty(f, problemsAfter(f, 5*time.Minute), "a deploy")
		require.Contains(f, problemsAfter(f, 6*time.Minute), `declaration_replaced: queue q: Timeout is "1s" and declared as "1h0m0s"`)

		deploy(1, time.Hour)
		require.Empty(f, problemsAfter(f, time.Minute))
	})
}

func TestADeclarationLeavesNoDeadLettersBehind(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		for _, name := range []string{"t", "old", "new"} {
			f.Create(name, stele.TopicConfig{})
		}
		q, err := f.Current().EnsureQueue(f.Ctx, "t", "q", stele.QueueConfig{DeadLetter: "old", MaxAttempts: 9})
		require.NoError(f, err)
		f.Write("t", 0, feature.Words("bad")...)
		jobs, err := q.Receive(f.Ctx, 1)
		require.NoError(f, err)
		require.NoError(f, q.Reject(f.Ctx, jobs...))
		f.Until("the letter has arrived", func() bool { return f.Text("old") == "bad" })

		require.Equal(f, 9, ensureQueue(f, stele.QueueConfig{})().MaxAttempts)
		next := stele.QueueConfig{DeadLetter: "new", Timeout: time.Minute}
		got := ensureQueue(f, next)()
		require.Equal(f, "old", got.DeadLetter)
		require.Equal(f, time.Minute, got.Timeout)
		listed := problemsAfter(f, 90*time.Second)
		require.Contains(f, listed, "dead_letters_waiting: 1 waiting in old")
		require.Contains(f, listed, `settings_unapplied: queue q: DeadLetter is "old" and declared as "new"; first redrive or discard`)

		require.NoError(f, q.DiscardLetter(f.Ctx, 0))
		require.Equal(f, "new", ensureQueue(f, next)().DeadLetter)
		require.Empty(f, problemsAfter(f, 90*time.Second))

		require.NoError(f, f.Current().DeleteTopic(f.Ctx, "new"))
		require.Equal(f, "old", ensureQueue(f, stele.QueueConfig{DeadLetter: "old"})().DeadLetter, "a deleted topic holds nothing back")
	})
}

func TestAClientNoticesAReplacedQueueSetting(t *testing.T) {
	longtest.SkipSlow(t)
	feature.Run(t, 1, func(f *feature.Fixture) {
		ensureTopic(f, stele.TopicConfig{})
		ensureQueue(f, stele.QueueConfig{Timeout: time.Hour})
		f.OK(f.Connect().EnsureQueue(f.Ctx, "t", "q", stele.QueueConfig{Timeout: time.Hour}))
		require.Empty(f, problemsAfter(f, time.Minute))

		ensureQueue(f, stele.QueueConfig{Timeout: time.Second})
		require.Contains(f, problemsAfter(f, 13*time.Minute), `declaration_replaced: reported by user client-0: queue q: Timeout is "1s"`)
	})
}

// comparisonAllocations counts the objects that comparisons have allocated, as far as the memory profile has them.
func comparisonAllocations() (total int64) {
	runtime.GC() // publishes the profile
	n, _ := runtime.MemProfile(nil, true)
	records := make([]runtime.MemProfileRecord, n+1000)
	n, _ = runtime.MemProfile(records, true)

	inComparison := func(pc uintptr) bool {
		frame, _ := runtime.CallersFrames([]uintptr{pc}).Next()
		return strings.HasSuffix(frame.File, "declare/unapplied.go")
	}
	for _, r := range records[:n] {
		if slices.ContainsFunc(r.Stack(), inComparison) {
			total += r.AllocObjects
		}
	}
	return total
}

func TestTheComparisonEndsWithItsQueue(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		// No goroutine waits between two rounds, but each round allocates the timer of the next.
		comparing := func() bool {
			before := comparisonAllocations()
			rate := runtime.MemProfileRate
			runtime.MemProfileRate = 1
			time.Sleep(35 * time.Second)
			runtime.MemProfileRate = rate

			f.Allow(time.Minute)
			return comparisonAllocations() > before
		}

		f.Create("t", stele.TopicConfig{})
		ensureQueue(f, stele.QueueConfig{})
		time.Sleep(time.Second)
		require.True(f, comparing())

		require.NoError(f, f.Node(0).DeleteQueue(f.Ctx, "t", "q"))
		time.Sleep(2 * time.Minute)
		require.False(f, comparing())
	})
}
