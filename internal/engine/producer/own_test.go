package producer_test

import (
	"bytes"
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

// variedRecord returns records of many sizes, with up to 11 headers, and with nil and empty fields.
func variedRecord(i int) topic.Record {
	r := topic.Record{Key: fmt.Append(nil, "key ", i), Value: bytes.Repeat([]byte{byte(i)}, i*i%3000)}
	for h := range i % 12 {
		r.Headers = append(r.Headers, topic.Header{Key: fmt.Sprint("h", h), Value: fmt.Append(nil, i)})
	}

	switch i % 10 {
	case 3:
		return topic.Record{}
	case 4:
		return topic.Record{Key: []byte{}, Value: []byte{}}
	case 5:
		r.Headers = []topic.Header{{Key: "nil"}, {Key: "empty", Value: []byte{}}}
	}
	return r
}

// overwrite changes all that r refers to, as a caller does that reuses its buffers.
func overwrite(r topic.Record) {
	clear(r.Key)
	clear(r.Value)
	for _, h := range r.Headers {
		clear(h.Value)
	}
	clear(r.Headers)
}

// requireVaried reads n records of "orders", and checks that each is the variedRecord of its offset.
func requireVaried(t *testing.T, node *rig.Node, n int) {
	reader, err := node.Topics.NewReader(t.Context(), rig.At("orders", 0), topic.FromStart())
	require.NoError(t, err)
	defer reader.Close()

	for got, err := range reader.Records(t.Context()) {
		require.NoError(t, err)
		got.Timestamp = time.Time{}
		require.Equal(t, variedRecord(int(got.Offset)), got.Record, "offset %d", got.Offset)
		if int(got.Offset) == n-1 {
			return
		}
	}
}

func TestAsynchronousCallsCopyTheirRecords(t *testing.T) {
	for _, acks := range []topic.Acks{topic.AcksQuorum, topic.AcksLeader, topic.AcksNone} {
		t.Run(acks.String(), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c := rig.Start(t, 3, 1)
				_, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Replicas: 1})
				require.NoError(t, err)
				succeeds := func(_ topic.Position, err error) { assert.NoError(t, err) }

				n := 0
				for _, node := range c.Running() { // the leader, and nodes that forward
					p := rig.NewProducer(t, node, topic.ProducerConfig{Acks: acks})
					for range 300 {
						r := variedRecord(n)
						if n%2 == 0 {
							p.ProduceAsync(t.Context(), "orders", r, succeeds)
						} else {
							p.ProduceToAsync(t.Context(), "orders", 0, r, succeeds)
						}
						overwrite(r)
						n++
					}
					require.NoError(t, p.Flush(t.Context()))
				}
				requireVaried(t, c.Node(1), n)
			})
		})
	}
}

// A record whose outcome is unknown may be sent again after its call has returned.
func TestACallThatGivesUpKeepsNothingOfItsCaller(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		created, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Replicas: 1})
		require.NoError(t, err)
		leader := created.Partitions[0].Replicas[0].Node
		p := rig.NewProducer(t, c.Node(leader%3+1), topic.ProducerConfig{})
		_, err = p.Produce(t.Context(), "orders", variedRecord(0))
		require.NoError(t, err)

		c.Isolate(leader, true)
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		r := variedRecord(1)
		_, err = p.Produce(ctx, "orders", r)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		overwrite(r)

		c.Isolate(leader, false)
		require.NoError(t, p.Flush(t.Context()))
		requireVaried(t, c.Node(leader), 2)
	})
}

// Calls that reach their deadline give up their copies, which share memory with those of the calls that go on.
func TestExpiredCallsLeaveTheOtherCopiesIntact(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		created, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Replicas: 1})
		require.NoError(t, err)
		leader := created.Partitions[0].Replicas[0].Node
		p := rig.NewProducer(t, c.Node(leader%3+1), topic.ProducerConfig{MaxInFlight: 1})
		_, err = p.Produce(t.Context(), "orders", variedRecord(0))
		require.NoError(t, err)

		// The batch of this record stays in flight, so the later calls wait.
		c.Isolate(leader, true)
		p.ProduceAsync(t.Context(), "orders", variedRecord(1), nil)
		rig.Pass(time.Millisecond)

		for i := 2; i < 100; i++ {
			ctx, cancel := context.WithTimeout(t.Context(), time.Microsecond)
			p.ProduceAsync(ctx, "orders", variedRecord(i+7), func(_ topic.Position, err error) {
				assert.ErrorIs(t, err, context.DeadlineExceeded)
			})
			p.ProduceAsync(t.Context(), "orders", variedRecord(i), nil)
			rig.Pass(time.Microsecond)
			cancel()
		}

		c.Isolate(leader, false)
		require.NoError(t, p.Flush(t.Context()))
		requireVaried(t, c.Node(leader), 100)
	})
}
