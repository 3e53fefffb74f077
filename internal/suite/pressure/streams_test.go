//go:build integration

package pressure

import (
	"encoding/binary"
	"hash/crc32"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kafka"
)

// A stream is a way to write that is never shed. It writes the IDs from first to before end as fast as it may, in
// order, and returns when all are durable. It fails the test if any record fails.
type stream func(first, end int)

func asyncRecords(c *cluster) stream {
	p := c.producer(c.Current(), stele.ProducerConfig{})
	return func(first, end int) {
		var failed atomic.Int64
		var cause atomic.Pointer[error]
		for id := first; id < end; id++ {
			p.ProduceAsync(c.Ctx, orders, recordOf(id), func(_ stele.Position, err error) {
				if err != nil {
					failed.Add(1)
					cause.Store(&err)
				}
			})
		}

		assert.NoError(c, p.Flush(c.Ctx))
		if err := cause.Load(); err != nil {
			c.Errorf("%d of %d records failed: %v", failed.Load(), end-first, *err)
		}
	}
}

func unacknowledgedRecords(c *cluster) stream {
	p := c.producer(c.Current(), stele.ProducerConfig{Acks: stele.AcksNone})
	return func(first, end int) {
		for id := first; id < end; id++ {
			_, err := p.Produce(c.Ctx, orders, recordOf(id))
			require.NoError(c, err)
		}
		assert.NoError(c, p.Flush(c.Ctx))
	}
}

// kafkaBatches pipelines requests as a Kafka producer does. Only the caller has a listener, so it forwards the
// batches of the partitions that other nodes lead.
func kafkaBatches(c *cluster) stream {
	const (
		address  = "127.0.0.1:9092"
		inFlight = 5
		perBatch = 200
	)

	listener := c.network.Listen(address)
	var serving sync.WaitGroup
	serving.Go(func() { _ = kafka.Serve(c.Ctx, c.Current(), listener, kafka.Config{Advertise: address}) })
	c.Cleanup(serving.Wait)

	conn, err := c.network.Dial(c.Ctx, "tcp", address)
	require.NoError(c, err)

	return func(first, end int) {
		pending := 0
		for id := first; id < end; id += perBatch {
			if pending == inFlight {
				c.readKafkaResponse(conn)
				pending--
			}
			c.OK(conn.Write(kafkaRequest(int32(id/perBatch%partitions), id, min(id+perBatch, end))))
			pending++
		}

		for range pending {
			c.readKafkaResponse(conn)
		}
	}
}

const kafkaVersion = 8

func kafkaRequest(partition int32, first, end int) []byte {
	now := time.Now().UnixMilli()
	batch := kmsg.RecordBatch{
		Magic:           2,
		LastOffsetDelta: int32(end - first - 1),
		FirstTimestamp:  now,
		MaxTimestamp:    now,
		ProducerID:      -1,
		ProducerEpoch:   -1,
		FirstSequence:   -1,
		NumRecords:      int32(end - first),
	}
	for id := first; id < end; id++ {
		r := kmsg.Record{
			OffsetDelta: int32(id - first),
			Value:       valueOf(id),
		}
		r.Length = int32(len(r.AppendTo(nil)) - 1)
		batch.Records = r.AppendTo(batch.Records)
	}

	// The length and the checksum each cover what follows them.
	data := batch.AppendTo(nil)
	binary.BigEndian.PutUint32(data[8:], uint32(len(data)-12))
	binary.BigEndian.PutUint32(data[17:], crc32.Checksum(data[21:], crc32.MakeTable(crc32.Castagnoli)))

	return kmsg.NewRequestFormatter().AppendRequest(nil, &kmsg.ProduceRequest{
		Version:       kafkaVersion,
		Acks:          -1,
		TimeoutMillis: 30_000,
		Topics: []kmsg.ProduceRequestTopic{{
			Topic:      orders,
			Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: partition, Records: data}},
		}},
	}, 0)
}

func (c *cluster) readKafkaResponse(conn io.Reader) {
	var size uint32
	require.NoError(c, binary.Read(conn, binary.BigEndian, &size))
	frame := make([]byte, size)
	c.OK(io.ReadFull(conn, frame))

	response := kmsg.ProduceResponse{Version: kafkaVersion}
	require.NoError(c, response.ReadFrom(frame[4:]))
	require.Zero(c, response.Topics[0].Partitions[0].ErrorCode)
}

// requireInOrder checks that the topic has the IDs below end once each, and rising within each partition.
func (c *cluster) requireInOrder(end int) {
	next := map[uint32]int{}
	seen := map[int]bool{}
	for _, r := range c.Read(orders) {
		id := idOf(r.Value)
		if id < next[r.Partition] || seen[id] {
			c.Fatalf("partition %d has record %d after %d", r.Partition, id, next[r.Partition]-1)
		}
		next[r.Partition] = id + 1
		seen[id] = true
	}
	require.Equal(c, end, len(seen))
}
