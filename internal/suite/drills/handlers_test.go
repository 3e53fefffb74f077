//go:build integration

package drills

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/kv"
)

var handlerDrills = []drill{
	{
		code:    "handler_needs_upgrade",
		subject: stele.ProblemSubject{Topic: "t", Queue: "q"},
		detail:  "node-1 has not announced support",
		lingers: 10 * time.Minute,
		cause: func(t *testing.T) (*stele.Node, func()) {
			pinned := true
			f := feature.Start(t, 2, func(c *stele.Config) {
				if pinned && c.Name == "node-1" {
					c.MaxVersion = 12
				}
			})
			f.Allow(time.Hour)
			f.Create("t", stele.TopicConfig{})
			f.Write("t", 0, feature.Words("a")...)
			q, err := f.Node(0).EnsureQueue(f.Ctx, "t", "q", stele.QueueConfig{})
			require.NoError(t, err)
			store, err := kv.Open(f.Ctx, f.Node(0), "s", kv.Config{})
			require.NoError(t, err)

			go q.Run(f.Ctx, func(ctx context.Context, job stele.QueueMessage) error {
				return store.Once(ctx, job, "count", func(_ context.Context, tx *kv.Tx) error { return tx.Add(kv.Add("n", 1)) })
			})
			return f.Node(0), func() {
				pinned = false
				f.Stop(1)
				f.Restart(1)
				f.Until("the job is done", func() bool { return feature.ErrOf(store.Get(f.Ctx, "n")) == nil })
			}
		},
	},
	{
		code:    "old_worker_refused",
		subject: stele.ProblemSubject{Topic: "_stele.kv.s"},
		lingers: 10 * time.Minute,
		cause: func(t *testing.T) (*stele.Node, func()) {
			f := feature.Start(t, 1)
			store, err := kv.Open(f.Ctx, f.Connect(), "s", kv.Config{})
			require.NoError(t, err)

			// A worker of release 0.14.0 begins each job with such a read.
			_, err = store.Get(f.Within(time.Second), "_stele/handled/Zmi1X8zrN0-3/0/000000000000/QaoD05IJHJY6")
			require.ErrorContains(t, err, "upgrade this client")
			return f.Node(0), func() {} // the upgraded client makes no such read
		},
	},
}
