package kafkatest

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	kafkago "github.com/segmentio/kafka-go"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/kafka"
)

// samples has null and empty fields, repeated headers and timestamps that go back.
var samples = []stele.Record{
	{Key: []byte("k"), Value: []byte(strings.Repeat("compressible ", 5000)), Timestamp: time.UnixMilli(1_700_000_000_123)},
	{Key: nil, Value: []byte{}, Timestamp: time.UnixMilli(1_600_000_000_000)},
	{Key: []byte{}, Value: nil, Timestamp: time.UnixMilli(1_800_000_000_000)},
	{Key: []byte("ключ"), Value: []byte{0, 255}, Timestamp: time.UnixMilli(1_700_000_000_000), Headers: []stele.Header{
		{Key: "a", Value: []byte("1")}, {Key: "a", Value: nil}, {Key: "", Value: []byte{}},
	}},
}

func toFranz(topic string, r stele.Record) *kgo.Record {
	out := &kgo.Record{Topic: topic, Key: r.Key, Value: r.Value, Timestamp: r.Timestamp}
	for _, h := range r.Headers {
		out.Headers = append(out.Headers, kgo.RecordHeader(h))
	}
	return out
}

func fromFranz(r *kgo.Record) stele.Record {
	out := stele.Record{Key: r.Key, Value: r.Value, Timestamp: time.UnixMilli(r.Timestamp.UnixMilli())}
	for _, h := range r.Headers {
		out.Headers = append(out.Headers, stele.Header(h))
	}
	return out
}

func requireSamples(t *testing.T, stored []stele.TopicRecord, copies int) {
	t.Helper()
	require.Len(t, stored, copies*len(samples))
	for i, r := range stored {
		require.Equal(t, samples[i%len(samples)], r.Record, "offset %d", i)
	}
}

func TestRecords(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	c.create("native", stele.TopicConfig{})
	c.produce("native", samples...)

	t.Run("franz-go", func(t *testing.T) {
		c.create("franz", stele.TopicConfig{})
		codecs := []kgo.CompressionCodec{kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression()}
		for i, codec := range codecs {
			var records []*kgo.Record
			for _, r := range samples {
				records = append(records, toFranz("franz", r))
			}
			require.NoError(t, c.franz(kgo.ProducerBatchCompression(codec)).ProduceSync(c.ctx, records...).FirstErr())
			require.EqualValues(t, i*len(samples)+3, records[3].Offset)
		}
		requireSamples(t, c.stored(0, "franz"), len(codecs))
		for topic, copies := range map[string]int{"native": 1, "franz": len(codecs)} {
			for i, r := range c.poll(c.franz(kgo.ConsumeTopics(topic)), copies*len(samples)) {
				require.Equal(t, samples[i%len(samples)], fromFranz(r))
			}
		}
	})

	t.Run("sarama", func(t *testing.T) {
		c.create("sarama", stele.TopicConfig{})
		for codec := sarama.CompressionNone; codec <= sarama.CompressionZSTD; codec++ {
			cfg := sarama.NewConfig()
			cfg.Producer.Return.Successes, cfg.Producer.Compression = true, codec
			cfg.Producer.Idempotent, cfg.Producer.RequiredAcks, cfg.Net.MaxOpenRequests = true, sarama.WaitForAll, 1
			p, err := sarama.NewSyncProducer(c.addrs, cfg)
			require.NoError(t, err)
			for _, r := range samples {
				m := &sarama.ProducerMessage{Topic: "sarama", Key: sarama.ByteEncoder(r.Key), Value: sarama.ByteEncoder(r.Value), Timestamp: r.Timestamp}
				for _, h := range r.Headers {
					m.Headers = append(m.Headers, sarama.RecordHeader{Key: []byte(h.Key), Value: h.Value})
				}
				_, _, err := p.SendMessage(m)
				require.NoError(t, err)
			}
			require.NoError(t, p.Close())
		}
		requireSamples(t, c.stored(0, "sarama"), 5)

		consumer, err := sarama.NewConsumer(c.addrs, nil)
		require.NoError(t, err)
		defer consumer.Close()
		partition, err := consumer.ConsumePartition("native", 0, sarama.OffsetOldest)
		require.NoError(t, err)
		defer partition.Close()
		for _, want := range samples {
			m := <-partition.Messages()
			got := stele.Record{Key: m.Key, Value: m.Value, Timestamp: m.Timestamp}
			for _, h := range m.Headers {
				got.Headers = append(got.Headers, stele.Header{Key: string(h.Key), Value: h.Value})
			}
			require.Equal(t, want, got)
		}
	})

	t.Run("kafka-go", func(t *testing.T) {
		c.create("kafka-go", stele.TopicConfig{})
		var messages []kafkago.Message
		for _, r := range samples {
			m := kafkago.Message{Key: r.Key, Value: r.Value, Time: r.Timestamp}
			for _, h := range r.Headers {
				m.Headers = append(m.Headers, kafkago.Header(h))
			}
			messages = append(messages, m)
		}
		for codec := range kafkago.Zstd + 1 { // its Snappy has the framing of Java clients
			w := &kafkago.Writer{Addr: kafkago.TCP(c.addrs...), Topic: "kafka-go", Compression: codec, BatchSize: len(messages)}
			require.NoError(t, w.WriteMessages(c.ctx, messages...))
			require.NoError(t, w.Close())
			c.await("the unacknowledged records arrive", func() bool {
				ranges, err := c.Node(0).Offsets(c.ctx, "kafka-go")
				return err == nil && int(ranges[0].End) == int(codec+1)*len(messages)
			})
		}
		requireSamples(t, c.stored(0, "kafka-go"), 5)

		conn, err := kafkago.DialLeader(c.ctx, "tcp", c.addrs[0], "native", 0)
		require.NoError(t, err)
		defer conn.Close()
		batch := conn.ReadBatch(1, 1<<20)
		defer batch.Close()
		for _, want := range samples {
			m, err := batch.ReadMessage()
			require.NoError(t, err)
			// This reader does not tell null from empty.
			require.Equal(t, fmt.Sprint(want.Key, want.Value, want.Headers, want.Timestamp.UnixMilli()), fmt.Sprint(m.Key, m.Value, m.Headers, m.Time.UnixMilli()))
		}
	})

	t.Run("kcat", func(t *testing.T) {
		longtest.Program(t, "kcat")
		c.create("kcat", stele.TopicConfig{})
		value := strings.Repeat("x", 1000)
		for _, codec := range []string{"none", "gzip", "snappy", "lz4", "zstd"} {
			cmd := kcat(t, c.ctx, c.addrs, "-P", "-t", "kcat", "-K:", "-Z", "-H", "h=1", "-z", codec, "-X", "enable.idempotence=true", "-d", "msg")
			var log strings.Builder
			cmd.Stdin, cmd.Stderr = strings.NewReader("k:"+value+"\ngone:\n"), &log
			require.NoError(t, cmd.Run(), &log)
			require.Contains(t, log.String(), strings.Replace(codec, "none", "uncompressed", 1)+")")
		}
		stored, headers := c.stored(0, "kcat"), []stele.Header{{Key: "h", Value: []byte("1")}}
		require.Len(t, stored, 10)
		for i, r := range stored {
			want := []stele.Record{{Key: []byte("k"), Value: []byte(value)}, {Key: []byte("gone")}}[i%2]
			want.Headers, want.Timestamp = headers, r.Timestamp
			require.Equal(t, want, r.Record)
		}
		out, err := kcat(t, c.ctx, c.addrs, "-C", "-e", "-t", "kcat", "-f", "%s,").Output() // four batches come as Snappy
		require.NoError(t, err)
		require.Equal(t, strings.Repeat(value+",,", 5), string(out))
		out, err = kcat(t, c.ctx, c.addrs, "-C", "-e", "-t", "native", "-f", `%o %K %S %T %h\n`).Output()
		require.NoError(t, err)
		require.Equal(t, "0 1 65000 1700000000123 \n1 -1 0 1600000000000 \n2 0 -1 1800000000000 \n3 8 2 1700000000000 a=1,a=NULL,=\n", string(out))
	})
}

func TestCompactedTopic(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	c.create("table", stele.TopicConfig{Compact: true})
	producer := c.franz(kgo.DefaultProduceTopic("table"))
	var records []*kgo.Record
	for i, key := range strings.Fields("a a b c a c c d c") {
		records = append(records, kgo.KeyStringRecord(key, fmt.Sprint(i)))
	}
	require.NoError(t, producer.ProduceSync(c.ctx, records...).FirstErr())
	require.NoError(t, c.Node(0).CompactTopic(c.ctx, "table"))
	want := []string{"2", "4", "7", "8"}

	for from, want := range map[int64][]string{0: want, 3: want[1:], 5: want[2:]} {
		at := map[string]map[int32]kgo.Offset{"table": {0: kgo.NewOffset().At(from)}}
		for i, r := range c.poll(c.franz(kgo.ConsumePartitions(at)), len(want)) {
			require.Equal(t, want[i], fmt.Sprint(r.Offset))
			require.Equal(t, want[i], string(r.Value))
		}
	}
	if longtest.Enabled() {
		for _, client := range clients[1:] {
			t.Run(client.name, func(t *testing.T) {
				require.Equal(t, want, c.consume(t, client, "table", len(want)))
			})
		}
	}
}

// TestPartitioner checks that Kafka's default partitioner agrees with native producers.
func TestPartitioner(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	c.create("keys", stele.TopicConfig{Partitions: 7})
	var records []*kgo.Record
	for _, key := range append(numbered(0, 200), "") {
		records = append(records, &kgo.Record{Topic: "keys", Key: []byte(key)})
	}
	require.NoError(t, c.franz().ProduceSync(c.ctx, records...).FirstErr())
	for _, r := range records {
		require.EqualValues(t, stele.PartitionOf(r.Key, 7), r.Partition, "key %q", r.Key)
	}
}

func TestOneNodeServesAll(t *testing.T) {
	t.Parallel()
	c := startNodes(t, 3)
	c.serve(1, listen(t), kafka.Config{})
	c.create("spread", stele.TopicConfig{Partitions: 6, Replicas: 1})
	send, err := franzProducer(t, c.addrs, "spread")
	require.NoError(t, err)
	require.NoError(t, send(c.ctx, numbered(0, 100)))
	require.ElementsMatch(t, numbered(0, 100), c.consume(t, clients[0], "spread", 100))
}
