//go:build integration

package drills

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/service"
)

var firstRecord = stele.ProblemSubject{Topic: "t", Group: "g", HasRecord: true}

// unreportedDrills have takers that say nothing of their failures, or lose what they knew.
var unreportedDrills = []drill{{
	code:    "group_not_committing",
	subject: firstRecord,
	longer:  time.Hour,
	skip:    longtest.Skip,
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := startWithRecord(t, stele.Retention{})
		consumer := pollAndDrop(f, f.Connect())
		return f.Node(0), func() { require.NoError(t, consumer.Commit(f.Ctx)) }
	},
}, {
	code:    "group_not_committing",
	subject: firstRecord,
	longer:  time.Hour,
	skip:    longtest.Skip,
	cause: func(t *testing.T) (*stele.Node, func()) { // a pause is no problem
		f := startWithRecord(t, stele.Retention{})
		consumer := pollAndDrop(f, f.Node(0))
		return f.Node(0), func() { require.NoError(t, consumer.Pause()) }
	},
}, {
	code:    "partition_blocked",
	subject: firstRecord,
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := startWithRecord(t, stele.Retention{Age: time.Minute})
		node := f.Node(0)
		require.NoError(t, node.ResetGroup(f.Ctx, "g", "t", stele.FromOffset(0)))
		virtual.Sleep(3 * time.Minute)
		pollAndDrop(f, node)
		return node, func() { mustRun(t, node, printed(t, node, "partition_blocked", "group seek")...) }
	},
}, {
	code:   "node_crashing",
	detail: "6 times",
	restarting: func(t *testing.T) (func() *stele.Node, func()) {
		f := startWithRecord(t, stele.Retention{})
		for range 6 {
			virtual.Sleep(2*time.Minute + time.Second)
			f.Kill(0)
			f.Restart(0)
		}
		return func() *stele.Node { return f.Node(0) }, func() {
			f.Stop(0)
			f.Restart(0)
		}
	},
}, {
	code:    "jobs_failing",
	subject: stele.ProblemSubject{Topic: "recurring.report", Queue: "report"},
	detail:  errPassword.Error(),
	longer:  13 * time.Minute,
	cause: func(t *testing.T) (*stele.Node, func()) {
		node := startWithRecord(t, stele.Retention{}).Node(0)
		broken, repair := context.WithCancel(t.Context())
		runWorkers(t, node, func(s *service.Service) {
			s.Repeat("report", "@every 1m", func(context.Context, time.Time) error { // it keeps no last run
				if broken.Err() == nil {
					return errPassword
				}
				return nil
			})
		})
		return node, func() {
			require.Contains(t, mustRun(t, node, printed(t, node, "jobs_failing", "queue jobs")...), errPassword.Error())
			repair()
		}
	},
}, {
	code:    "dead_letters_waiting",
	subject: stele.ProblemSubject{Topic: "t", Queue: "q"},
	detail:  "they wait in old",
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := startWithRecord(t, stele.Retention{})
		deploy := func(name string) {
			f.OK(f.Node(0).EnsureTopic(f.Ctx, name, stele.TopicConfig{}))
			f.OK(f.Node(0).EnsureQueue(f.Ctx, "t", "q", stele.QueueConfig{DeadLetter: name}))
		}
		deploy("old")
		deploy("new")

		// This letter was in flight during the switch.
		headers := []stele.Header{{Key: "stele-topic", Value: []byte("t")}, {Key: "stele-queue", Value: []byte("q")}}
		f.Write("old", 0, stele.Record{Value: []byte("late"), Headers: headers})
		f.Restart(0)
		deploy("new")

		node := f.Node(0)
		return node, func() {
			switches := printed(t, node, "dead_letters_waiting", "queue configure")
			mustRun(t, node, switches[0], printed(t, node, "dead_letters_waiting", "queue redrive")[0], switches[1])
			require.Equal(t, "a late", f.RawText("t"))
		}
	},
}}

func startWithRecord(t *testing.T, retention stele.Retention) *feature.Fixture {
	f := feature.Start(t, 1)
	f.Allow(2 * time.Hour)
	f.Create("t", stele.TopicConfig{Retention: retention})
	f.Write("t", 0, feature.Words("a")...)
	return f
}

// pollAndDrop starts a loop that ignores records and errors alike.
func pollAndDrop(f *feature.Fixture, node *stele.Node) *stele.Consumer {
	consumer, err := node.NewConsumer(f.Ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"t"}})
	require.NoError(f, err)
	go func() {
		for testcluster.SleepIn(f.Context(), time.Second) {
			_, _ = consumer.Poll(f.Context())
		}
	}()
	return consumer
}
