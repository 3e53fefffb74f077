package group_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
	"github.com/stelelog/stele/internal/health/labeled"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic"
)

func TestAGroupWithMembersKeepsItsLagSeriesBesideAbandonedOnes(t *testing.T) {
	registry := prometheus.NewRegistry()
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.write(10, 0)
		for i := range labeled.Max + 20 {
			require.NoError(t, f.node().ResetGroup(f.ctx, fmt.Sprint("abandoned-", i), "orders", stele.FromStart()))
		}
		f.join(stele.ConsumerConfig{Start: stele.FromOffset(5)})

		for _, metric := range []string{"stele_consumer_lag", "stele_consumer_topic_lag"} {
			series := testcluster.Series(t, registry, metric, "consumer_group")
			require.EqualValues(t, 5, series["g"], metric)
			require.Positive(t, series["+other"], metric)
		}
	}, func(cfg *stele.Config) { cfg.Metrics = registry })
}

func TestAStoppedGroupKeepsItsLagSeriesBesideRunningOnes(t *testing.T) {
	registry := prometheus.NewRegistry()
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.write(10, 0)
		require.NoError(t, f.node().ResetGroup(f.ctx, "stopped", "orders", stele.FromStart()))
		for i := range 120 {
			f.join(stele.ConsumerConfig{Group: fmt.Sprint("running-", i), Start: stele.FromOffset(9)})
		}

		require.EqualValues(t, 10, testcluster.Series(t, registry, "stele_consumer_lag", "consumer_group")["stopped"])
	}, func(cfg *stele.Config) { cfg.Metrics = registry })
}

// neighbors returns names of groups that have the same coordinator as "g".
func neighbors(n int) (names []string) {
	coordinator := func(name string) uint32 { return topic.PartitionOf([]byte(name), groupstate.SystemPartitions) }
	for i := 0; len(names) < n; i++ {
		if name := fmt.Sprint("web-", i); coordinator(name) == coordinator("g") {
			names = append(names, name)
		}
	}
	return names
}

func TestACoordinatorThatFillsUpWarnsAndThenSaysWhatToDelete(t *testing.T) {
	longtest.SkipSlow(t)
	registry := prometheus.NewRegistry()
	run(t, 1, 100, func(t *testing.T, f *fixture) {
		f.write(5, 0)
		f.join(stele.ConsumerConfig{})

		// Each group takes 6.6 kB of 4 MiB.
		var err error
		for i, name := range neighbors(700) {
			if i == 470 || i == 480 {
				require.Equal(t, i == 480, f.lists("groups_crowded"), "with %d groups", i)
			}
			if err = f.node().ResetGroup(f.ctx, name, "orders", stele.FromStart()); errors.Is(err, stele.ErrGroupLimit) {
				break
			}
			require.NoError(t, err)
		}
		require.ErrorIs(t, err, stele.ErrGroupLimit)
		require.ErrorContains(t, err, "delete the groups that are no longer used, with DeleteGroup or `stele group prune`")

		// The report has no room for all offsets. Otherwise it takes the groups in a random order.
		for range 30 {
			require.EqualValues(t, 5, scrape(t, registry, "stele_consumer_lag")["g"])
		}

		// An established group cannot add a topic either, until some groups are deleted.
		f.createTopic("refunds", stele.TopicConfig{Partitions: 110})
		both := stele.ConsumerConfig{Group: "g", Topics: []string{"orders", "refunds"}}
		_, err = f.node().NewConsumer(f.ctx, both)
		require.ErrorIs(t, err, stele.ErrGroupLimit)
		require.ErrorContains(t, err, "stele group prune")

		for _, name := range neighbors(2) {
			require.NoError(t, f.node().DeleteGroup(f.ctx, name))
		}
		f.OK(f.node().NewConsumer(f.ctx, both))
	}, func(cfg *stele.Config) { cfg.Metrics = registry })
}
