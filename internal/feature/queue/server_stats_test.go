package queue_test

import (
	"errors"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

func TestMetricsByQueue(t *testing.T) {
	registry := prometheus.NewRegistry()
	feature.Run(t, 3, func(f *feature.Fixture) {
		t, n := f.TB, f.Current()
		series := func(name string, labels ...string) map[string]float64 {
			return testcluster.Series(t, registry, "stele_queue_"+name, append([]string{"topic", "queue"}, labels...)...)
		}
		f.Create("mails", stele.TopicConfig{Partitions: 2})
		f.Create("failed", stele.TopicConfig{})
		f.OK(n.CreateQueue(f.Ctx, "mails", "audit", stele.QueueConfig{}))
		q, err := n.CreateQueue(f.Ctx, "mails", "sender", stele.QueueConfig{DeadLetter: "failed", Visibility: time.Hour})
		require.NoError(t, err)
		f.Write("mails", 1, feature.Words("a b")...)
		time.Sleep(10 * time.Second)
		f.Write("mails", 1, feature.Words("c d e")...)
		m, err := q.Receive(f.Ctx, 4)
		require.NoError(t, err)
		require.NoError(t, errors.Join(q.Ack(f.Ctx, m[0]), q.Reject(f.Ctx, m[1]), q.Nack(f.Ctx, 30*time.Second, m[2])))
		time.Sleep(5 * time.Second)

		require.Subset(t, series("jobs", "state"), map[string]float64{
			"mails audit waiting": 5, "mails sender waiting": 1, "mails sender leased": 1, "mails sender delayed": 1, "mails sender failed": 0,
		})
		require.InDeltaMapValues(t, map[string]float64{"mails audit": 15, "mails sender": 5}, series("oldest_job_age_seconds"), 0.5)
		require.Subset(t, series("finished_total", "result"), map[string]float64{"mails sender acked": 1, "mails sender dead_lettered": 1, "mails audit acked": 0})

		require.NoError(t, n.DeleteQueue(f.Ctx, "mails", "audit"))
		time.Sleep(5 * time.Second)
		require.NotContains(t, series("jobs"), "mails audit")
		require.NotContains(t, series("finished_total"), "mails audit")
		require.Contains(t, series("finished_total"), "mails sender")

		require.NoError(t, n.DeleteTopic(f.Ctx, "mails"))
		time.Sleep(5 * time.Second)
		for _, name := range []string{"jobs", "oldest_job_age_seconds", "finished_total", "dead_letters_removed_total"} {
			require.Empty(t, series(name), name)
		}
	}, func(c *stele.Config) { c.Metrics = registry })
}
