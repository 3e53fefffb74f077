package queue_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/queue"
)

func TestWorkDrains(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		f.Create("t", stele.TopicConfig{})
		f.Write("t", 0, feature.Words("5s 8s 1h 1s 1s")...)
		q, err := f.Current().CreateQueue(f.Ctx, "t", "q", stele.QueueConfig{Visibility: time.Second})
		require.NoError(f, err)
		var calls atomic.Int32
		began := time.Now()
		require.NoError(f, q.Work(f.Within(time.Second), queue.WorkConfig{Workers: 3}, func(ctx context.Context, m queue.Message) error {
			calls.Add(1)
			takes, _ := time.ParseDuration(string(m.Value))
			select {
			case <-time.After(takes):
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		}))
		require.Equal(f, 11*time.Second, time.Since(began).Round(time.Second))
		require.EqualValues(f, 3, calls.Load())
		rest, err := q.Receive(f.Ctx, 5)
		require.NoError(f, err)
		require.Len(f, rest, 3)
		for _, m := range rest {
			require.Equal(f, 1, m.Attempt, "%s", m.Value)
			require.Contains(f, []string{"1h", "1s"}, string(m.Value))
		}

		idle := func(context.Context, queue.Message) error { return nil }
		require.ErrorAs(f, q.Work(f.Ctx, queue.WorkConfig{Workers: -1}, idle), new(*stele.InvalidError))
		require.NoError(f, f.Current().DeleteQueue(f.Ctx, "t", "q"))
		require.ErrorIs(f, q.Work(f.Ctx, queue.WorkConfig{Workers: 2}, idle), stele.ErrQueueNotFound)
	})
}
