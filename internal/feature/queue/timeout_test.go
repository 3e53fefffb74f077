package queue_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
)

func TestTheErrorOfATimeoutNamesTheLimit(t *testing.T) {
	for timeout, want := range map[time.Duration]string{
		time.Second: "the handler timed out: context canceled; the queue's Timeout is 1s",
		0:           "the handler timed out: context canceled; the limit is 1h0m0s, since the queue has no Timeout",
	} {
		t.Run(fmt.Sprint(timeout), func(t *testing.T) {
			if timeout == 0 {
				longtest.Skip(t)
			}
			virtual.Test(t, func(t *testing.T) {
				c := topictest.Start(t, 1, func(cfg *stele.Config) { cfg.Tick = 250 * time.Millisecond })
				f := newFixture(t, c.Node(0), stele.TopicConfig{}, stele.QueueConfig{Timeout: timeout, DeadLetter: "dead", MaxAttempts: 1})
				f.ctx = t.Context()
				f.produce(0, numbered(0, 1)...)
				ended := make(chan struct{})
				defer f.work(1, func(ctx context.Context, _ stele.QueueMessage) error {
					defer close(ended)
					<-ctx.Done()
					return ctx.Err()
				})()
				<-ended
				f.drained()
				require.Contains(f, fmt.Sprintf("%s", f.deadLetters()[0].Headers), want)
			})
		})
	}
}
