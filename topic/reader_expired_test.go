package topic_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A trimmedTopic has one replica, so that one of its two nodes reads remotely.
type trimmedTopic struct {
	*rig.Cluster
	producer *topic.Producer
}

func newTrimmedTopic(t *testing.T, cfg metastore.TopicConfig) trimmedTopic {
	c := rig.Start(t, 2, 1)
	rig.Settle(t, "the cluster supports compaction", func() bool {
		for _, n := range c.Running() {
			_ = n.Meta.SetVersion(t.Context(), metastore.NewestVersion) // only the leader succeeds
		}
		return c.Node(1).Meta.Require(metastore.NewestVersion) == nil && c.Node(2).Meta.Require(metastore.NewestVersion) == nil
	})

	cfg.Replicas = 1
	_, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", cfg)
	require.NoError(t, err)
	return trimmedTopic{c, rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})}
}

// write appends n batches of one record.
func (c trimmedTopic) write(n int) {
	for i := range n {
		_, err := c.producer.Produce(c.T.Context(), "orders", topic.Record{Key: fmt.Append(nil, i), Value: []byte("x")})
		require.NoError(c.T, err)
	}
}

func (c trimmedTopic) trim(before storage.Offset) {
	require.NoError(c.T, c.Node(1).Topics.DeleteRecords(c.T.Context(), rig.At("orders", 0), before))
}

// open returns a reader on each node.
func (c trimmedTopic) open(from topic.Start) (readers []*topic.Reader) {
	for _, n := range c.Running() {
		r, err := n.Topics.NewReader(c.T.Context(), rig.At("orders", 0), from)
		require.NoError(c.T, err)
		c.T.Cleanup(r.Close)
		readers = append(readers, r)
	}
	return readers
}

// fetchOne reads one batch, and returns the offset of its record.
func (c trimmedTopic) fetchOne(r *topic.Reader) (storage.Offset, error) {
	ctx, cancel := context.WithTimeout(c.T.Context(), time.Second)
	defer cancel()
	view, err := r.Fetch(ctx, 1)
	if err != nil {
		return 0, err
	}

	require.True(c.T, view.Next())
	return view.Offset(), nil
}

func (c trimmedTopic) requireNext(readers []*topic.Reader, want storage.Offset) {
	c.T.Helper()
	for _, r := range readers {
		got, err := c.fetchOne(r)
		require.NoError(c.T, err)
		require.Equal(c.T, want, got)
	}
}

func (c trimmedTopic) requireGap(readers []*topic.Reader, at storage.Offset) {
	c.T.Helper()
	for _, r := range readers {
		_, err := c.fetchOne(r)
		var gap *topic.OutOfRangeError
		require.ErrorAs(c.T, err, &gap)
		require.Equal(c.T, at, gap.Offset)
	}
}

func TestANewReaderPassesOlderRecordsThatExpire(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := newTrimmedTopic(t, metastore.TopicConfig{})
		c.write(10)
		c.trim(2)
		readers := c.open(topic.FromStart())
		c.write(2)

		c.trim(4)
		c.requireNext(readers, 4)

		c.trim(10)
		for _, r := range readers {
			for record, err := range r.Records(t.Context()) {
				require.NoError(t, err)
				require.EqualValues(t, 10, record.Offset)
				break
			}
		}
	})
}

func TestANewReaderPassesNoRecordThatItIsPromised(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := newTrimmedTopic(t, metastore.TopicConfig{})
		c.write(10)
		ofCompletePartition := c.open(topic.FromStart())
		c.trim(2)
		atOffset := c.open(topic.FromOffset(2))
		fromStart := c.open(topic.FromStart())
		c.write(2)

		c.trim(4)
		c.requireGap(ofCompletePartition, 0)
		c.requireGap(atOffset, 2)

		c.trim(11)
		c.requireGap(fromStart, 10)
	})
}

func TestAReaderWithKeysPassesNoTombstone(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := newTrimmedTopic(t, metastore.TopicConfig{Compact: true, Retention: metastore.Retention{Age: year}})
		c.write(10)
		c.trim(2)
		readers := c.open(topic.FromStart())

		c.trim(4)
		c.requireNext(readers, 4)

		c.trim(8)
		c.requireGap(readers, 5)
	})
}
