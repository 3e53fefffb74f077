//go:build integration

package pressure

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
)

const (
	// backlog is the topic that readers catch up on.
	backlog           = "backlog"
	backlogPartitions = 3
	// itemBytes is the size of the records and values that are read.
	itemBytes = 50_000
	// readers is how many read at once.
	readers = 12
)

// A reader reads as fast as it can until ctx ends, and calls got with the size of each record or value. It starts
// again when it has read everything. id is from 0 to readers-1.
type reader func(ctx context.Context, id int, got func(bytes int)) error

// noise returns an incompressible value.
func noise(bytes int) []byte {
	value := make([]byte, bytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value)
	return value
}

// fillBacklog writes records to each partition of backlog. A fetch returns whole batches, which have the given size.
func (c *cluster) fillBacklog(records, batchBytes int) {
	c.Create(backlog, stele.TopicConfig{Partitions: backlogPartitions})
	p := c.producer(c.Node(0), stele.ProducerConfig{})

	batch := make([]stele.Record, batchBytes/itemBytes)
	for i := range batch {
		batch[i].Value = noise(itemBytes)
	}
	for partition := range uint32(backlogPartitions) {
		for range records / len(batch) {
			c.OK(p.ProduceTo(c.Ctx, backlog, partition, batch...))
		}
	}
}

// fillStore writes values to a store, and returns it as the caller has opened it.
func (c *cluster) fillStore(name string, values, valueBytes int) *kv.Store {
	local, err := kv.Open(c.Ctx, c.Node(0), name, kv.Config{})
	require.NoError(c, err)
	value := noise(valueBytes)
	for i := range values {
		c.OK(local.Put(c.Ctx, keyOf(i), value))
	}

	store, err := kv.Open(c.Ctx, c.Current(), name, kv.Config{})
	require.NoError(c, err)
	return store
}

// partitionReaders returns a way to fetch up to fetchBytes at a time from batches of batchBytes.
func partitionReaders(batchBytes, fetchBytes int) func(*cluster) reader {
	const records = 100
	return func(c *cluster) reader {
		c.fillBacklog(records, batchBytes)
		return func(ctx context.Context, id int, got func(int)) error {
			tp := stele.TopicPartition{Topic: backlog, Partition: uint32(id % backlogPartitions)}
			r, err := c.Current().NewReader(ctx, tp, stele.FromStart())
			if err != nil {
				return err
			}
			defer r.Close()

			for r.Offset() < records {
				v, err := r.Fetch(ctx, fetchBytes)
				if err != nil {
					return err
				}
				for v.Next() {
					got(len(v.Record().Value))
				}
			}
			return nil
		}
	}
}

// The groups and queues share a backlog that none of them finishes.
const endlessRecords = 200

func groups(c *cluster) reader {
	c.fillBacklog(endlessRecords, 200_000)
	return func(ctx context.Context, id int, got func(int)) error {
		consumer, err := c.Current().NewConsumer(ctx, stele.ConsumerConfig{
			Group:  fmt.Sprint("group-", id),
			Topics: []string{backlog},
			OnRevoke: func(_ context.Context, _ []stele.TopicPartition, lost bool) {
				assert.False(c, lost && ctx.Err() == nil, "a group that reads has lost its partitions")
			},
		})
		if err != nil {
			return err
		}
		return consumer.Run(ctx, func(_ context.Context, r stele.ConsumerRecord) error {
			got(len(r.Value))
			return nil
		})
	}
}

func queues(c *cluster) reader {
	c.fillBacklog(endlessRecords, 200_000)
	var all []*stele.Queue
	for id := range readers {
		q, err := c.Current().CreateQueue(c.Ctx, backlog, fmt.Sprint("queue-", id), stele.QueueConfig{})
		require.NoError(c, err)
		all = append(all, q)
	}

	return func(ctx context.Context, id int, got func(int)) error {
		messages, err := all[id].Receive(ctx, 100)
		if err != nil {
			return err
		}
		for _, m := range messages {
			assert.Equal(c, 1, m.Attempt, "a delivery was lost")
			got(len(m.Value))
		}
		return all[id].Ack(ctx, messages...)
	}
}

const storedValues = 100

func lists(c *cluster) reader {
	store := c.fillStore("values", storedValues, itemBytes)
	return func(ctx context.Context, _ int, got func(int)) error {
		for e, err := range store.All(ctx, "") {
			if err != nil {
				return err
			}
			got(len(e.Value))
		}
		return nil
	}
}

func watches(c *cluster) reader {
	store := c.fillStore("values", storedValues, itemBytes)
	return func(ctx context.Context, _ int, got func(int)) error {
		for change, err := range store.Watch(ctx, "", 0) {
			if err != nil {
				return err
			}
			got(len(change.Events[0].Value))
			if change.Events[0].Key == keyOf(storedValues-1) {
				break
			}
		}
		return nil
	}
}

// A crowd is a number of readers at work.
type crowd struct {
	bytes [readers]atomic.Int64
	stop  func()
}

func (c *cluster) startReaders(read reader) *crowd {
	ctx, cancel := context.WithCancel(c.Context())
	var running sync.WaitGroup
	all := &crowd{stop: func() { cancel(); running.Wait() }}

	for id := range readers {
		running.Go(func() {
			for ctx.Err() == nil {
				err := read(ctx, id, func(bytes int) { all.bytes[id].Add(int64(bytes)) })
				if ctx.Err() == nil && !assert.NoError(c, err) {
					return
				}
			}
		})
	}
	return all
}

// take returns the bytes that all readers, and the slowest one, have read since it was last called.
func (all *crowd) take() (total, least int64) {
	for id := range all.bytes {
		bytes := all.bytes[id].Swap(0)
		total += bytes
		if id == 0 || bytes < least {
			least = bytes
		}
	}
	return total, least
}

// A trickle makes calls at a fixed rate, whatever becomes of them.
type trickle struct {
	succeeded, failed atomic.Int64
	stop              func()
}

func (c *cluster) startCalls(perSecond int, timeout time.Duration, call func(context.Context) error) *trickle {
	ctx, cancel := context.WithCancel(c.Context())
	var running sync.WaitGroup
	t := &trickle{stop: func() { cancel(); running.Wait() }}

	running.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(time.Second / time.Duration(perSecond)) {
			running.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, timeout)
				defer cancel()
				if call(ctx) == nil {
					t.succeeded.Add(1)
				} else {
					t.failed.Add(1)
				}
			})
		}
	})
	return t
}

// take returns the percentage of the calls that have succeeded since it was last called.
func (t *trickle) take() int {
	succeeded := t.succeeded.Swap(0)
	return int(100 * succeeded / max(succeeded+t.failed.Swap(0), 1))
}

// smallCalls returns a function that appends a record, writes a key or reads it, in turn.
func (c *cluster) smallCalls() func(context.Context) error {
	p := c.producer(c.Current(), stele.ProducerConfig{})
	store := c.fillStore("small", 1, 100)

	var turn atomic.Int64
	return func(ctx context.Context) (err error) {
		switch turn.Add(1) % 3 {
		case 0:
			_, err = p.Produce(ctx, orders, stele.Record{Value: []byte("paid")})
		case 1:
			_, err = store.Put(ctx, keyOf(0), []byte("paid"))
		case 2:
			_, err = store.Get(ctx, keyOf(0))
		}
		return err
	}
}
