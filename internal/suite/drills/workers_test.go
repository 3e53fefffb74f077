//go:build integration

package drills

import (
	"context"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/service"
	"github.com/stelelog/stele/topic/topictest"
)

var workerDrills = []drill{{
	code:    "worker_failing",
	subject: stele.ProblemSubject{Node: "client-0", Worker: "queue t/q", Topic: "t", Queue: "q"},
	cause: func(t *testing.T) (*stele.Node, func()) {
		c := startWithRecords(t)
		runWorkers(t, c.Connect(), func(s *service.Service) { s.Work("t", "q", 1, finishJob) })
		return c.Node(0), func() { createWorkQueue(t, c.Node(0), "q") }
	},
}, {
	code:    "worker_failing",
	subject: stele.ProblemSubject{Node: "client-0", Worker: "queue t/q", Topic: "t", Queue: "q"},
	detail:  "access denied",
	cause:   withdrawRights(func(s *service.Service) { s.Work("t", "q", 1, finishJob) }),
}, {
	code:    "worker_failing",
	subject: stele.ProblemSubject{Node: "client-0", Worker: "group g", Topic: "t", Group: "g"},
	detail:  "access denied",
	cause: withdrawRights(func(s *service.Service) {
		s.Consume(stele.ConsumerConfig{Group: "g", Topics: []string{"t"}}, func(context.Context, stele.ConsumerRecord) error { return nil })
	}),
}, {
	code:    "record_failing",
	subject: stele.ProblemSubject{Group: "g", Topic: "t", HasRecord: true, Partition: 1, Offset: 1},
	cause: func(t *testing.T) (*stele.Node, func()) {
		node := startWithRecords(t).Node(0)
		consumeUntilBad(t.Context(), t, node)
		return node, func() { require.NoError(t, node.SeekGroup(t.Context(), "g", "t", topic.FromEnd(), 1)) }
	},
}, {
	code:    "record_failing",
	subject: stele.ProblemSubject{Group: "g", Topic: "t", HasRecord: true, Partition: 1, Offset: 1},
	cause: func(t *testing.T) (*stele.Node, func()) {
		node := startWithRecords(t).Node(0)
		broken, fix := context.WithCancel(t.Context())
		consumeUntilBad(broken, t, node)
		return node, fix
	},
}, {
	code:    "partition_blocked",
	subject: stele.ProblemSubject{Group: "g", Topic: "t", HasRecord: true, Partition: 1, Offset: 1},
	cause: func(t *testing.T) (*stele.Node, func()) {
		node := startWithRecords(t).Node(0)
		first := consumeUntilBad(t.Context(), t, node)
		time.Sleep(5 * time.Second)
		require.NoError(t, first.Stop(t.Context()))
		require.NoError(t, node.DeleteRecords(t.Context(), stele.TopicPartition{Topic: "t", Partition: 1}, 2))
		consumeUntilBad(t.Context(), t, node)
		return node, func() { require.NoError(t, node.SeekGroup(t.Context(), "g", "t", topic.FromStart(), 1)) }
	},
}, {
	code:    "jobs_waiting",
	subject: stele.ProblemSubject{Topic: "t", Queue: "q"},
	longer:  4 * time.Minute,
	cause: func(t *testing.T) (*stele.Node, func()) {
		node := startWithRecords(t).Node(0)
		createWorkQueue(t, node, "q")
		return node, func() { runWorkers(t, node, func(s *service.Service) { s.Work("t", "q", 1, finishJob) }) }
	},
}}

func TestHealthyWorkersAreNoProblem(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		node := startWithRecords(t).Node(0)
		require.NoError(t, createWorkQueue(t, node, "paused").Pause(t.Context()))
		handlers := map[string]func(context.Context, stele.QueueMessage) error{
			"idle":    finishJob,
			"delayed": func(context.Context, stele.QueueMessage) error { return queue.RetryAfter(time.Hour, io.EOF) },
			"busy": func(ctx context.Context, _ stele.QueueMessage) error { // while the other partition's jobs wait
				<-ctx.Done()
				return ctx.Err()
			},
		}
		runWorkers(t, node, func(s *service.Service) {
			for name, handle := range handlers {
				createWorkQueue(t, node, name)
				s.Work("t", name, 1, handle)
			}
			failures := 0
			s.Go("recovers", func(ctx context.Context) error {
				failures++
				if failures > 3 {
					<-ctx.Done()
				}
				return io.EOF
			})
		})
		for range 7 * 6 {
			time.Sleep(10 * time.Second)
			problems, err := node.Problems(t.Context())
			require.NoError(t, err)
			require.Empty(t, problems)
		}
	})
}

// withdrawRights denies everything to a client whose workers run and are idle.
func withdrawRights(register func(*service.Service)) func(*testing.T) (*stele.Node, func()) {
	return func(t *testing.T) (*stele.Node, func()) {
		var denied atomic.Bool
		f := feature.Start(t, 1, func(cfg *stele.Config) {
			cfg.Authorize = func(context.Context, auth.Access) bool { return !denied.Load() }
		})
		f.Create("t", stele.TopicConfig{})
		createWorkQueue(t, f.Node(0), "q")
		runWorkers(t, f.Connect(), register)
		time.Sleep(10 * time.Second)
		denied.Store(true)
		return f.Node(0), func() { denied.Store(false) }
	}
}

// startWithRecords starts a node whose topic t has the record "bad" at offset 1 of partition 1.
func startWithRecords(t *testing.T) *topictest.Cluster {
	c := topictest.Start(t, 1)
	f := feature.On(t, c.Node(0))
	f.Create("t", stele.TopicConfig{Partitions: 2})
	f.Write("t", 0, feature.Words("a b")...)
	f.Write("t", 1, feature.Words("c bad d")...)
	return c
}

func createWorkQueue(t *testing.T, node *stele.Node, name string) *stele.Queue {
	q, err := node.CreateQueue(t.Context(), "t", name, stele.QueueConfig{})
	require.NoError(t, err)
	return q
}

func finishJob(context.Context, stele.QueueMessage) error { return nil }

func runWorkers(t *testing.T, node *stele.Node, register func(*service.Service)) *service.Service {
	s, err := service.Start(t.Context(), node, service.Config{}, func(_ context.Context, s *service.Service) error {
		register(s)
		return nil
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Stop(context.Background())) })
	return s
}

// consumeUntilBad consumes t as group g. The record "bad" fails until broken ends.
func consumeUntilBad(broken context.Context, t *testing.T, node *stele.Node) *service.Service {
	return runWorkers(t, node, func(s *service.Service) {
		s.Consume(stele.ConsumerConfig{Group: "g", Topics: []string{"t"}}, func(_ context.Context, r stele.ConsumerRecord) error {
			if string(r.Value) == "bad" && broken.Err() == nil {
				return io.EOF
			}
			return nil
		})
	})
}
