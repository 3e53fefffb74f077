package statehost_test

import (
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/topictest"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestMetricsDescribeEachStore(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		registry := prometheus.NewRegistry()
		ctx, node := t.Context(), topictest.Start(t, 1, func(cfg *stele.Config) { cfg.Tick, cfg.Metrics = 100*time.Millisecond, registry }).Node(0)
		must(node.CreateTopic(ctx, "t", stele.TopicConfig{Partitions: 1, DeduplicationWindow: time.Hour}))
		producer := must(node.NewProducer(stele.ProducerConfig{}))
		for _, id := range []string{"a", "b", "a"} {
			_, _, err := producer.ProduceOnce(ctx, "t", id, stele.Record{})
			require.NoError(t, err)
		}
		must(must(kv.Open(ctx, node, "m", kv.Config{})).Commit(ctx, kv.Put("a", nil), kv.Put("b", nil), kv.Put("c", nil)))
		held := must(must(lease.Open(ctx, node, "m", lease.Config{})).Acquire(ctx, "a", lease.Options{}))
		defer held.Release(ctx)
		later := schedule.Item{Topic: "t", At: time.Now().Add(time.Hour)}
		require.NoError(t, must(schedule.Open(ctx, node, "m", schedule.Config{})).Add(ctx, later, later))
		time.Sleep(5 * time.Second)

		got := map[string]float64{}
		for _, family := range must(registry.Gather()) {
			for _, m := range family.Metric {
				name := family.GetName()
				for _, label := range m.Label {
					if label.GetName() == "topic" {
						name += " " + label.GetValue()
					}
				}
				got[name] = m.GetGauge().GetValue() + m.GetCounter().GetValue()
			}
		}
		for name, want := range map[string]float64{
			"stele_state_serving _stele.kv.m": 1, "stele_state_items _stele.kv.m": 3,
			"stele_state_serving _stele.lease.m": 1, "stele_state_items _stele.lease.m": 1,
			"stele_state_serving _stele.schedule.m": 1, "stele_state_items _stele.schedule.m": 2,
			"stele_message_ids": 2, "stele_produce_duplicates_total": 1,
		} {
			require.Equal(t, want, got[name], name)
		}
	})
}
