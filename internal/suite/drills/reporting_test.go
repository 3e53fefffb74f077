//go:build integration

package drills

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// Nobody asks for the problems here.
func TestTheMetricFollowsTheProblems(t *testing.T) {
	registry := prometheus.NewRegistry()
	feature.Run(t, 3, func(f *feature.Fixture) {
		raised := func() map[string]float64 {
			virtual.Sleep(35 * time.Second)
			all := map[string]float64{}
			series := testcluster.Series(f, registry, "stele_problems", "node", "code", "severity")
			require.Contains(f, series, "node-0 worker_failing critical")
			require.Zero(f, len(series)%len(problem.Kinds), "every code has a series")
			for labels, value := range series {
				if value != 0 {
					all[labels] = value
				}
			}
			return all
		}
		f.FillDisk(1)
		require.Equal(f, map[string]float64{
			"node-0 node_degraded warning": 1, "node-1 node_degraded warning": 1, "node-2 node_degraded warning": 1,
			"node-1 disk_full critical": 1,
		}, raised())
		f.FreeDisk(1)
		f.Until("the problems end", func() bool { return len(raised()) == 0 })
	}, func(cfg *stele.Config) { cfg.Metrics = registry })
}

func TestClientsGetNoErrorsThatCanHoldRecords(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		f := startWithStoppedMachine(t)
		f.Create("t", stele.TopicConfig{})
		f.Write("t", 0, feature.Words("bad")...)
		consumeUntilBad(t.Context(), t, f.Node(1))
		client := f.Connect()
		virtual.Sleep(problem.RecordFailing.After + 10*time.Second)
		detail := func(node *stele.Node, code string) string {
			all, err := node.Problems(f.Ctx)
			require.NoError(t, err)
			i := slices.IndexFunc(all, func(p stele.Problem) bool { return p.Code == code })
			require.NotEqual(t, -1, i, "%s lists no %s", node.Name(), code)
			return all[i].Detail
		}
		require.Empty(t, detail(client, "record_failing"))
		require.Equal(t, "EOF", detail(f.Node(0), "record_failing"))
		require.NotContains(t, detail(client, "machine_stopped"), errBroken.Error())
		require.Contains(t, detail(f.Node(0), "machine_stopped"), errBroken.Error())
	})
}

func TestReportingWakesNoPartition(t *testing.T) {
	const topics = 20
	registry := prometheus.NewRegistry()
	feature.Run(t, 3, func(f *feature.Fixture) {
		for i := range topics {
			name := fmt.Sprint("t", i)
			f.Create(name, stele.TopicConfig{Retention: stele.Retention{Age: time.Hour}})
			f.Write(name, 0, feature.Words("a")...)
		}
		f.OK(f.Node(0).CreateQueue(f.Ctx, "t0", "q", stele.QueueConfig{}))
		f.OK(f.Node(0).EnsureQueue(f.Ctx, "t0", "q", stele.QueueConfig{DeleteFinished: true})) // it stays unapplied
		absent, err := f.Node(0).NewConsumer(f.Ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"t1"}})
		require.NoError(f, err)
		require.NoError(f, absent.Close(f.Ctx))
		virtual.Sleep(10 * time.Second)
		awake := func() float64 {
			return testcluster.Gathered(t, registry, "stele_groups") - testcluster.Gathered(t, registry, "stele_groups_asleep")
		}
		before := awake()
		require.LessOrEqual(f, before, 3.0, "only the metadata's replicas are awake")
		for i := range f.Len() {
			f.OK(f.Node(i).Problems(f.Ctx))
			require.Equal(f, before, awake())
		}

		virtual.Sleep(19 * time.Second) // the declaration is compared again after 30 s
		for range 20 {
			virtual.Sleep(100 * time.Millisecond)
			require.Equal(f, before, awake())
		}
	}, func(cfg *stele.Config) { cfg.Metrics = registry })
}
