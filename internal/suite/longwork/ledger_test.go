//go:build integration

package longwork

import (
	"crypto/rand"
	"maps"
	"slices"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

const (
	// orders is the topic that every cluster has, and the subject of most operations.
	orders      = "orders"
	recordBytes = 4 << 10
)

// A ledger has the acknowledged values of each partition, by offset. Only the test's goroutine uses it.
type ledger map[stele.TopicPartition][][]byte

// noise returns bytes that cannot be compressed, and that no other call returns.
func noise(bytes int) []byte {
	value := make([]byte, bytes)
	_, _ = rand.Read(value) // never fails
	return value
}

// fill appends records to a partition, at least one. Each is a batch of its own, so that segments stay small.
func (c *cluster) fill(topic string, partition uint32, bytes int) {
	c.t.Helper()
	ctx := c.call()
	tp := stele.TopicPartition{Topic: topic, Partition: partition}

	for left := max(bytes, 16); left > 0; left -= recordBytes {
		value := noise(max(min(left, recordBytes), 16))
		positions := must(c.producer.ProduceTo(ctx, topic, partition, stele.Record{Value: value}))(c)
		require.EqualValues(c.t, len(c.ledger[tp]), positions[0].Offset)
		c.ledger[tp] = append(c.ledger[tp], value)
	}
}

// sofar returns the ledger as it is now.
func (l ledger) sofar() ledger { return maps.Clone(l) }

// read returns the records that a topic has.
func (c *cluster) read(node *stele.Node, topic string) (records []stele.TopicRecord) {
	c.t.Helper()
	ctx := c.call()
	reader := must(node.NewTopicReader(ctx, stele.TopicReaderConfig{
		Topics:      []string{topic},
		StopAtEnd:   true,
		SkipRemoved: true,
	}))(c)
	defer reader.Close()

	for record, err := range reader.Records(ctx) {
		require.NoError(c.t, err)
		records = append(records, record)
	}
	return records
}

// requireOrders checks a topic that is a copy of the orders, or the orders themselves. It must have every record of
// wanted from its start on, and only records that were acknowledged at their offsets. It returns the number before its start.
func (c *cluster) requireOrders(node *stele.Node, topic string, wanted ledger) (removed int) {
	c.t.Helper()

	found := map[uint32][]stele.Offset{}
	for _, r := range c.read(node, topic) {
		values := c.ledger[stele.TopicPartition{Topic: orders, Partition: r.Partition}]
		require.Less(c.t, int(r.Offset), len(values), "partition %d has a record that was not written", r.Partition)
		require.True(c.t, slices.Equal(values[r.Offset], r.Value), "offset %d of partition %d differs", r.Offset, r.Partition)
		found[r.Partition] = append(found[r.Partition], r.Offset)
	}

	// Retention may have continued since the read, so the start is known only afterwards.
	ranges := must(node.Offsets(c.call(), topic))(c)
	for tp, values := range wanted {
		if tp.Topic != orders {
			continue
		}
		require.Less(c.t, int(tp.Partition), len(ranges), "a partition is missing")

		start := ranges[tp.Partition].Start
		removed += int(start)
		for offset := start; int(offset) < len(values); offset++ {
			_, has := slices.BinarySearch(found[tp.Partition], offset)
			require.True(c.t, has, "offset %d of partition %d is missing", offset, tp.Partition)
		}
	}
	return removed
}
