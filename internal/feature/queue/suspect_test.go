package queue_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/topictest"
)

// runProcess runs workers on a new client until the queue is empty or a handler calls crash. It reports the latter.
func (f *fixture) runProcess(c *topictest.Cluster, workers int, handle func(_ context.Context, _ stele.QueueMessage, crash func()) error) bool {
	client := c.Connect()
	q, err := client.OpenQueue(f.ctx, "tasks", "q")
	require.NoError(f, err)

	alive, crash := context.WithCancel(f.ctx)
	defer crash()
	ended := make(chan error)
	go func() {
		ended <- q.Work(f.ctx, queue.WorkConfig{Workers: workers}, func(ctx context.Context, m stele.QueueMessage) error {
			return handle(ctx, m, crash)
		})
	}()

	for f.status().Depth > 0 && testcluster.SleepIn(alive, 500*time.Millisecond) {
	}
	client.Abort()
	<-ended
	return alive.Err() != nil
}

func TestAJobThatCrashesItsProcessIsDeadLetteredAlone(t *testing.T) {
	for _, attempts := range []int{2, 3, 5} {
		t.Run(fmt.Sprint(attempts, " attempts"), func(t *testing.T) {
			cfg := stele.QueueConfig{DeadLetter: "dead", MaxAttempts: attempts, Visibility: 3 * time.Second}
			withNode(t, stele.TopicConfig{Partitions: 4}, cfg, func(f *fixture, c *topictest.Cluster) {
				for p := range 4 {
					f.produce(uint32(p), numbered(4*p, 4)...)
				}

				crashes := 0
				for f.runProcess(c, 16, func(ctx context.Context, m stele.QueueMessage, crash func()) error {
					if string(m.Value) == "9" {
						testcluster.SleepIn(ctx, 300*time.Millisecond)
						crash()
					}
					testcluster.SleepIn(ctx, time.Second)
					return ctx.Err()
				}) {
					crashes++
					time.Sleep(5 * time.Second)
				}

				letters := collect(f, f.q.DeadLetters(f.ctx, stele.FromStart()))
				require.Len(f, letters, 1)
				require.Equal(f, "9", string(letters[0].Value))
				require.Contains(f, letters[0].Error, "crashes its process")
				require.Equal(f, attempts, letters[0].Attempts)
				require.Equal(f, max(attempts, 3), crashes, "it runs alone after two crashes")
			})
		})
	}
}

func TestOneCrashDoesNotSlowLastAttempts(t *testing.T) {
	for _, attempts := range []int{2, 3} {
		cfg := stele.QueueConfig{DeadLetter: "dead", MaxAttempts: attempts, Visibility: 3 * time.Second}
		withNode(t, stele.TopicConfig{}, cfg, func(f *fixture, c *topictest.Cluster) {
			f.produce(0, numbered(0, 32)...)
			for range attempts - 2 {
				require.NoError(f, f.q.Nack(f.ctx, 0, f.receive(32)...))
			}

			f.runProcess(c, 32, func(ctx context.Context, _ stele.QueueMessage, crash func()) error {
				testcluster.SleepIn(ctx, 300*time.Millisecond)
				crash()
				<-ctx.Done()
				return ctx.Err()
			})
			virtual.Sleep(5 * time.Second)

			began := time.Now()
			f.runProcess(c, 32, func(_ context.Context, m stele.QueueMessage, _ func()) error {
				time.Sleep(2 * time.Second) // its lease is extended
				if m.Offset == 0 {
					return errors.New("an ordinary failure, which gets no further attempt")
				}
				return nil
			})
			require.Less(f, time.Since(began), 3*time.Second)
			require.Equal(f, stele.QueueStatus{Acked: 31, DeadLettered: 1}, f.counts())
		})
	}
}

func TestUnrelatedCrashesDoNotSlowRetries(t *testing.T) {
	cfg := stele.QueueConfig{DeadLetter: "dead", Visibility: 3 * time.Second, RetryDelay: time.Millisecond}
	withNode(t, stele.TopicConfig{}, cfg, func(f *fixture, c *topictest.Cluster) {
		f.produce(0, numbered(0, 64)...)
		for range 2 {
			f.runProcess(c, 64, func(ctx context.Context, _ stele.QueueMessage, crash func()) error {
				testcluster.SleepIn(ctx, 300*time.Millisecond)
				crash()
				<-ctx.Done()
				return ctx.Err()
			})
			virtual.Sleep(5 * time.Second)
		}

		// Three attempts are left, of a second each. Even the last runs beside the others.
		began := time.Now()
		f.runProcess(c, 64, func(_ context.Context, m stele.QueueMessage, _ func()) error {
			time.Sleep(time.Second)
			if m.Attempt < 5 {
				return errors.New("an ordinary failure")
			}
			return nil
		})
		require.Less(f, time.Since(began), 4*time.Second)
		require.Equal(f, stele.QueueStatus{Acked: 64}, f.counts())
	})
}

func TestAJobWhoseHandlersHangStillGetsItsLastAttempt(t *testing.T) {
	longtest.SkipSlow(t)
	cfg := stele.QueueConfig{DeadLetter: "dead", MaxAttempts: 3, Visibility: 10 * time.Minute}
	withNode(t, stele.TopicConfig{}, cfg, func(f *fixture, _ *topictest.Cluster) {
		f.Allow(4 * time.Hour)
		f.ctx = f.Ctx
		f.produce(0, numbered(0, 1)...)

		hanging := make(chan struct{})
		defer f.work(3, func(_ context.Context, m stele.QueueMessage) error {
			if m.Attempt < 3 {
				<-hanging
			}
			return nil
		})()
		defer close(hanging)

		virtual.Sleep(150 * time.Minute)
		require.EqualValues(f, 1, f.status().Acked)
	})
}
