package queue_test

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
)

func TestInvalidLimitsAreRefused(t *testing.T) {
	withFlow(t, 1, stele.QueueConfig{}, func(f *fixture, _ *feature.Fixture) {
		for _, tc := range []struct {
			field string
			cfg   stele.QueueConfig
		}{
			{"Concurrency", stele.QueueConfig{Concurrency: -1}},
			{"Concurrency", stele.QueueConfig{Concurrency: 4097}},
			{"TenantConcurrency", stele.QueueConfig{TenantHeader: "t", TenantConcurrency: 4097}},
			{"Rate", stele.QueueConfig{Rate: math.NaN()}},
			{"Rate", stele.QueueConfig{Rate: math.Inf(1)}},
			{"TenantRate", stele.QueueConfig{TenantHeader: "t", TenantRate: -1}},
			{"TenantHeader", stele.QueueConfig{TenantRate: 1}},
			{"PriorityHeader", stele.QueueConfig{PriorityHeader: strings.Repeat("p", 256)}},
			{"DeadLetterCanceled", stele.QueueConfig{DeadLetterCanceled: true}},
		} {
			for _, err := range []error{
				f.q.SetConfig(f.ctx, tc.cfg),
				errOf(f.node.EnsureQueue(f.ctx, "tasks", "q", tc.cfg)),
				errOf(f.node.EnsureQueue(f.ctx, "tasks", "new", tc.cfg)),
			} {
				var invalid *stele.InvalidError
				require.ErrorAs(t, err, &invalid, "%+v", tc.cfg)
				require.Contains(t, invalid.Field, "QueueConfig."+tc.field)
			}
		}
	})
}

func TestFlowControlNeedsOnePartition(t *testing.T) {
	ordered := stele.QueueConfig{OrderByKey: true}
	withFlow(t, 1, ordered, func(f *fixture, c *feature.Fixture) {
		refused := func(_ any, err error) {
			t.Helper()
			require.ErrorAs(t, err, new(*stele.InvalidError))
			require.ErrorContains(t, err, "one leader must see all")
		}

		f.Create("wide", stele.TopicConfig{Partitions: 2})
		refused(f.node.EnsureQueue(f.ctx, "wide", "q", ordered))
		f.ok(f.node.EnsureQueue(f.ctx, "wide", "q", stele.QueueConfig{}))
		refused(f.node.EnsureQueue(f.ctx, "wide", "q", ordered))

		f.Create("parent", stele.TopicConfig{})
		require.NoError(t, f.node.Attach(f.ctx, "parent", "tasks", stele.AttachConfig{}))
		refused(c.Connect().AddPartitions(f.ctx, "parent", 2))
		require.NoError(t, f.node.Detach(f.ctx, "parent", "tasks"))
		refused(f.node.AddPartitions(f.ctx, "tasks", 2))

		require.NoError(t, f.q.SetConfig(f.ctx, stele.QueueConfig{}))
		f.ok(f.node.AddPartitions(f.ctx, "tasks", 2))
	})
}

func TestDeclaredLimitsWaitForTheUpgradeAndSoDoTheirWorkers(t *testing.T) {
	version := uint64(12)
	feature.Run(t, 2, func(c *feature.Fixture) {
		f := newFixture(c, c.Node(0), stele.TopicConfig{}, stele.QueueConfig{})
		f.produce(0, jobOf("", "", "k"), jobOf("", "", "k"), jobOf("", "", "k"))
		cfg := stele.QueueConfig{OrderByKey: true, DeleteFinished: true}
		require.ErrorAs(t, errOf(f.node.CreateQueue(f.Within(time.Second), "tasks", "new", cfg)), new(*stele.ClusterVersionError))

		member, client := *f, *f
		var err error
		member.q, err = c.Node(0).EnsureQueue(f.ctx, "tasks", "new", cfg)
		require.NoError(t, err)
		client.q, err = c.Connect().EnsureQueue(f.ctx, "tasks", "new", cfg)
		require.NoError(t, err)
		member.receivesNothing(20 * time.Second)
		client.take(10)
		require.True(t, member.status().Config.DeleteFinished)
		f.take(10, 0, 1, 2) // a queue that declares none of this goes on

		version = 0
		c.Stop(1)
		c.Restart(1)
		first := member.receive(1)
		time.Sleep(2 * time.Second)
		client.take(10)
		member.ack(first)
		client.take(10, 1)
	}, func(cfg *stele.Config) {
		if cfg.Name == "node-1" {
			cfg.MaxVersion = version
		}
	})
}

func TestAnOperatorsLimitOutlastsADeclarationAndStopsNoWorker(t *testing.T) {
	feature.Run(t, 1, func(c *feature.Fixture) {
		f := newFixture(c, c.Node(0), stele.TopicConfig{}, stele.QueueConfig{})
		f.produce(0, numbered(0, 10)...)
		declared := stele.QueueConfig{Concurrency: 1}
		f.ok(f.node.EnsureQueue(f.ctx, "tasks", "q", declared))
		f.take(10, 0)

		require.NoError(t, f.q.SetConfig(f.ctx, stele.QueueConfig{Concurrency: 3}))
		f.ok(f.node.EnsureQueue(f.ctx, "tasks", "q", declared))
		f.take(10, 1, 2)

		require.NoError(t, f.q.SetConfig(f.ctx, stele.QueueConfig{}))
		f.ok(f.node.EnsureQueue(f.ctx, "tasks", "q", declared))
		f.take(3, 3, 4, 5)
	})
}

func TestAClientAddsLimitsButChangesNone(t *testing.T) {
	feature.Run(t, 1, func(c *feature.Fixture) {
		f := newFixture(c, c.Connect(), stele.TopicConfig{}, stele.QueueConfig{Timeout: time.Hour})
		f.produce(0, numbered(0, 10)...)

		for _, limit := range []int{1, 5} {
			f.ok(f.node.EnsureQueue(f.ctx, "tasks", "q", stele.QueueConfig{Concurrency: limit}))
			require.Equal(t, stele.QueueConfig{Visibility: 30 * time.Second, Timeout: time.Hour, Concurrency: 1}, f.status().Config)
		}
		f.take(10, 0)

		f.ok(f.node.EnsureQueue(f.ctx, "tasks", "q", stele.QueueConfig{OrderByKey: true}))
		require.True(t, f.status().Config.OrderByKey)
	})
}

func TestAnOlderBuildEndsNoOrder(t *testing.T) {
	feature.Run(t, 1, func(c *feature.Fixture) {
		f := newFixture(c, c.Node(0), stele.TopicConfig{}, stele.QueueConfig{})
		for _, cfg := range []stele.QueueConfig{{OrderByKey: true, Rate: 5}, {}, {Rate: 7}} {
			f.ok(f.node.EnsureQueue(f.ctx, "tasks", "q", cfg))
		}
		require.Equal(t, stele.QueueConfig{Visibility: 30 * time.Second, OrderByKey: true, Rate: 7}, f.status().Config)
	})
}
