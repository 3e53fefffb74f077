package group_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

func TestSeekWhileAHandlerHangs(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.createTopic("failed", stele.TopicConfig{})
		f.writeKeys(0, 1, func(int) []byte { return []byte("a") })
		cfg := stele.ConsumerConfig{DeadLetter: "failed", ProcessTimeout: time.Second, Concurrency: 2}
		f.start(cfg, func(_ context.Context, _ stele.ConsumerRecord, call int) error {
			if call == 1 {
				time.Sleep(time.Minute)
			}
			return nil
		})

		// The record is delivered again under a new grant, and waits behind its first call.
		time.Sleep(5 * time.Second)
		require.NoError(t, f.node().SeekGroup(f.ctx, "g", "orders", stele.FromStart()))

		// The other handler is busy when that call is found to hang.
		time.Sleep(5 * time.Second)
		f.writeKeys(0, 1, func(int) []byte { return []byte("b") })
		f.awaitLag(0)
	})
}
