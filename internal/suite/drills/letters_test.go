//go:build integration

package drills

import (
	"context"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/service"
)

var letterDrills = []drill{{
	code: "dead_letters_waiting", subject: stele.ProblemSubject{Topic: "t", Queue: "q"}, detail: "1 waiting in dead",
	cause: func(t *testing.T) (*stele.Node, func()) {
		f, q := startWithDeadLetters(t)
		runWorkers(t, f.Current(), func(s *service.Service) { s.Work("t", "q", 1, rejectBadJob) })
		return f.Current(), func() { require.NoError(t, q.DiscardLetter(f.Ctx, 0)) }
	},
}, {
	code: "dead_letters_blocked", subject: stele.ProblemSubject{Topic: "t", Queue: "q"}, detail: "queue q, dead-letter topic dead: ",
	cause: func(t *testing.T) (*stele.Node, func()) {
		f, _ := startWithDeadLetters(t)
		require.NoError(t, f.Current().DeleteTopic(f.Ctx, "dead", stele.WithGrace(time.Hour)))
		runWorkers(t, f.Current(), func(s *service.Service) { s.Work("t", "q", 1, rejectBadJob) })
		return f.Current(), func() { f.OK(f.Current().UndeleteTopic(f.Ctx, "dead")) }
	},
}, {
	code: "dead_letters_blocked", subject: badRecord, detail: "group g, dead-letter topic dead: ",
	cause: func(t *testing.T) (*stele.Node, func()) {
		f, _ := startWithDeadLetters(t)
		consumeWithDeadLetters(t, f.Current(), func() error {
			_ = f.Current().DeleteTopic(f.Ctx, "dead")
			return queue.Permanent(io.EOF)
		})
		return f.Current(), func() { f.Create("dead", stele.TopicConfig{}) }
	},
}, {
	code: "consumer_hung", subject: badRecord,
	cause: func(t *testing.T) (*stele.Node, func()) {
		f, _ := startWithDeadLetters(t)
		stuck, release := context.WithCancel(t.Context())
		consumeWithDeadLetters(t, f.Current(), func() error {
			<-stuck.Done()
			return nil
		})
		return f.Current(), release
	},
}}

var badRecord = stele.ProblemSubject{Group: "g", Topic: "t", HasRecord: true, Partition: 1, Offset: 1}

// consumeWithDeadLetters consumes t as group g, and calls handleBad for the record "bad".
func consumeWithDeadLetters(t *testing.T, node *stele.Node, handleBad func() error) {
	runWorkers(t, node, func(s *service.Service) {
		cfg := stele.ConsumerConfig{Group: "g", Topics: []string{"t"}, DeadLetter: "dead", ProcessTimeout: time.Second}
		s.Consume(cfg, func(_ context.Context, r stele.ConsumerRecord) error {
			if string(r.Value) == "bad" {
				return handleBad()
			}
			return nil
		})
	})
}

// startWithDeadLetters adds to startWithRecords the topic "dead", and the queue q, which uses it.
func startWithDeadLetters(t *testing.T) (*feature.Fixture, *stele.Queue) {
	f := feature.On(t, startWithRecords(t).Node(0))
	f.Create("dead", stele.TopicConfig{})
	q, err := f.Current().CreateQueue(f.Ctx, "t", "q", stele.QueueConfig{DeadLetter: "dead"})
	require.NoError(t, err)
	return f, q
}

func rejectBadJob(_ context.Context, m stele.QueueMessage) error {
	if string(m.Value) == "bad" {
		return queue.Permanent(io.EOF)
	}
	return nil
}

func TestANewLeaderListsDeadLettersWhenItStarts(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		virtual.Test(t, func(t *testing.T) {
			f := feature.Start(t, nodes)
			f.Create("t", stele.TopicConfig{Partitions: 1})
			f.Create("dead", stele.TopicConfig{})
			f.Write("t", 0, stele.Record{Value: []byte("bad")})
			f.OK(f.Node(0).CreateQueue(f.Ctx, "t", "q", stele.QueueConfig{DeadLetter: "dead"}))
			workers := runWorkers(t, f.Node(0), func(s *service.Service) { s.Work("t", "q", 1, rejectBadJob) })
			problems := func() []stele.Problem {
				all, err := f.Node(0).Problems(f.Ctx)
				require.NoError(t, err)
				return all
			}
			listed := func() bool {
				return slices.ContainsFunc(problems(), func(p stele.Problem) bool { return p.Code == "dead_letters_waiting" })
			}
			virtual.Until(2*time.Minute, 5*time.Second, listed)
			require.True(t, listed())
			require.NoError(t, workers.Stop(f.Ctx))
			for i := range nodes {
				f.Kill(i)
				f.Restart(i)
				virtual.Until(time.Minute, 100*time.Millisecond, func() bool { return listed() || len(problems()) == 0 })

				// A leader starts its feature servers within 2 s. One that has just restarted may hand over first.
				leader := f.Leader("t", 0)
				virtual.Until(2200*time.Millisecond, 100*time.Millisecond, listed)
				if f.Leader("t", 0) != leader {
					virtual.Until(2200*time.Millisecond, 100*time.Millisecond, listed)
				}
				require.True(t, listed(), "after a restart of node %d of %d: %+v", i, nodes, problems())
			}
		})
	}
}

func TestAWorkerOfDeadLettersEndsTheProblemAsTheAdviceSays(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		f, q := startWithDeadLetters(t)
		f.Allow(10 * time.Minute)
		runWorkers(t, f.Current(), func(s *service.Service) { s.Work("t", "q", 1, rejectBadJob) })
		advice := func() string {
			all, err := f.Current().Problems(f.Ctx)
			require.NoError(t, err)
			if i := slices.IndexFunc(all, func(p stele.Problem) bool { return p.Code == "dead_letters_waiting" }); i >= 0 {
				return all[i].Advice
			}
			return ""
		}

		// A letter that another queue has finished can still be redriven, so it still waits.
		letters, err := f.Current().CreateQueue(f.Ctx, "dead", "review", stele.QueueConfig{})
		require.NoError(t, err)
		finished, err := letters.Receive(f.Ctx, 1)
		require.NoError(t, err)
		require.NoError(t, letters.Ack(f.Ctx, finished...))
		virtual.Sleep(2 * time.Minute)
		require.Contains(t, advice(), "DiscardLetter")

		require.NoError(t, q.DiscardLetter(f.Ctx, finished[0].Offset))
		virtual.Until(2*time.Minute, 5*time.Second, func() bool { return advice() == "" })
		require.Empty(t, advice())
	})
}
