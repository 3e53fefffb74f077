package service_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/service"
)

func TestWorkWithPrefetchesAndKeepsTheServicesDrain(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		f.Create("jobs", stele.TopicConfig{})
		f.Write("jobs", 0, feature.Words("quick slow slow slow")...)
		q, err := f.Current().CreateQueue(f.Ctx, "jobs", "q", stele.QueueConfig{})
		require.NoError(f, err)

		s, err := service.Start(f.Ctx, f.Current(), service.Config{Drain: time.Second}, func(_ context.Context, s *service.Service) error {
			s.WorkWith("jobs", "q", queue.WorkConfig{Prefetch: 1, Drain: time.Hour}, func(ctx context.Context, m stele.QueueMessage) error {
				if string(m.Value) == "slow" {
					<-ctx.Done()
				}
				return nil
			})
			return nil
		})
		require.NoError(f, err)

		time.Sleep(50 * time.Millisecond) // half the time for which a prefetched job is held
		status, err := q.Status(f.Ctx)
		require.NoError(f, err)
		require.EqualValues(f, 2, status.Leased)
		require.NoError(f, s.Stop(f.Within(5*time.Second)))
	})
}
