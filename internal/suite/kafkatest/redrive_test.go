package kafkatest

import (
	"strings"
	"testing"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

func TestAGroupGetsNoRecordAgainWhenAQueueRedrivesIt(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	c.create("jobs", stele.TopicConfig{})
	f := feature.On(t, c.Node(0))
	q := f.QueueWithLetters("jobs")

	// Clients fetch about 1 MB at a time, so some responses have nothing but a part of the gap.
	words := strings.Fields("a b c d e f g h i j k l last")
	for _, word := range words[:12] {
		c.produce("jobs", feature.Padded(word, 200<<10))
	}
	f.Redrive(q, 12)
	c.produce("jobs", feature.Words("last")...)

	for i, client := range clients {
		t.Run(client.name, func(t *testing.T) {
			if i > 0 {
				longtest.Skip(t)
			}
			require.Equal(t, words, c.consume(t, client, "jobs", len(words)))
		})
	}
}

func TestOldVersionsOfSaramaPassAGapInFewFetches(t *testing.T) {
	t.Parallel()
	const gap = 500
	c := start(t, 1)
	c.create("jobs", stele.TopicConfig{})
	f := feature.On(t, c.Node(0))
	q := f.QueueWithLetters("jobs")
	c.produce("jobs", feature.Words(feature.Count(0, gap))...)
	f.Redrive(q, gap)

	// A fetch cannot hold this record together with any of the gap.
	c.produce("jobs", feature.Padded("last", 600<<10))

	for _, version := range []sarama.KafkaVersion{sarama.V1_0_0_0, sarama.V2_1_0_0, sarama.V2_3_0_0} {
		cfg := sarama.NewConfig()
		cfg.Version = version
		cfg.ClientID = "billing"
		cfg.Consumer.Fetch.Default = 256 << 10
		consumer, err := sarama.NewConsumer(c.addrs, cfg)
		require.NoError(t, err)
		partition, err := consumer.ConsumePartition("jobs", 0, gap)
		require.NoError(t, err)

		select {
		case m := <-partition.Messages():
			require.EqualValues(t, 2*gap, m.Offset, version)
		case <-c.ctx.Done():
			t.Fatal("no record with version", version)
		}
		requests := cfg.MetricRegistry.Get("request-rate").(interface{ Count() int64 }).Count()
		t.Logf("version %v: %d requests", version, requests)
		assert.Less(t, requests, int64(gap/10), version)

		require.NoError(t, partition.Close())
		require.NoError(t, consumer.Close())
	}
}
