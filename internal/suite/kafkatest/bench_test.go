package kafkatest

import (
	"crypto/rand"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kafka"
)

// BenchmarkThroughput compares franz-go with the native clients, both with default
// settings, on three nodes with real files and loopback TCP. An iteration has each
// write 100 MB of incompressible values to six partitions of three replicas, and read
// them back. The ratios are franz-go's throughput over the native one.
func BenchmarkThroughput(b *testing.B) {
	const total = 100e6
	node, addrs := startOnDisk(b, 3)
	random := make([]byte, 4<<20)
	_, _ = rand.Read(random)
	topics := 0
	for _, size := range []int{100, 1000} {
		b.Run(fmt.Sprint(size, "B"), func(b *testing.B) {
			w := workload{B: b, node: node, addrs: addrs, records: total / size}
			w.value = func(i int) []byte { return random[i*size%(len(random)-size):][:size] }
			var took [4]time.Duration
			for b.Loop() {
				for i, step := range []func(){w.nativeProduce, w.nativeConsume, w.franzProduce, w.franzConsume} {
					if i%2 == 0 {
						topics++
						w.topic = fmt.Sprint("bench-", topics)
						_, err := node.CreateTopic(b.Context(), w.topic, stele.TopicConfig{Partitions: 6})
						require.NoError(b, err)
					}
					began := time.Now()
					step()
					took[i] += time.Since(began)
					if i%2 == 1 {
						require.NoError(b, node.DeleteTopic(b.Context(), w.topic))
					}
				}
			}
			for i, name := range []string{"native-produce", "native-consume", "franz-produce", "franz-consume"} {
				b.ReportMetric(total/1e6*float64(b.N)/took[i].Seconds(), name+"-MB/s")
			}
			b.ReportMetric(took[0].Seconds()/took[2].Seconds(), "produce-ratio")
			b.ReportMetric(took[1].Seconds()/took[3].Seconds(), "consume-ratio")
			b.ReportMetric(0, "ns/op")
		})
	}
}

// startOnDisk returns one node of a new cluster, and all Kafka addresses.
func startOnDisk(b *testing.B, n int) (node *stele.Node, addrs []string) {
	var peers []stele.Peer
	var listeners []net.Listener
	for i := range n {
		listeners = append(listeners, listen(b))
		peers = append(peers, stele.Peer{Name: fmt.Sprint("node-", i), Addr: listeners[i].Addr().String()})
	}
	for i, p := range peers {
		var err error
		node, err = stele.Open(b.Context(), stele.Config{Cluster: "bench", Name: p.Name, Dir: b.TempDir(), Listener: listeners[i], InitialMembers: peers})
		require.NoError(b, err)
		b.Cleanup(node.Abort)
		l := listen(b)
		serve(b, node, l, kafka.Config{})
		addrs = append(addrs, l.Addr().String())
	}
	require.NoError(b, node.WaitReady(b.Context()))
	_, err := node.ListGroups(b.Context()) // waits for the cluster version
	require.NoError(b, err)
	return node, addrs
}

type workload struct {
	*testing.B
	node    *stele.Node
	addrs   []string
	topic   string
	records int
	value   func(i int) []byte
}

func (w *workload) check(err error) {
	if err != nil {
		w.Error(err)
	}
}

func (w *workload) nativeProduce() {
	ctx := w.Context()
	p, err := w.node.NewProducer(stele.ProducerConfig{})
	require.NoError(w, err)
	done := func(_ stele.Position, err error) { w.check(err) }
	for i := range w.records {
		p.ProduceAsync(ctx, w.topic, stele.Record{Value: w.value(i)}, done)
	}
	require.NoError(w, p.Close(ctx))
}

func (w *workload) nativeConsume() {
	r, err := w.node.NewTopicReader(w.Context(), stele.TopicReaderConfig{Topics: []string{w.topic}})
	require.NoError(w, err)
	defer r.Close()
	n := 0
	for _, err := range r.Records(w.Context()) {
		n++
		if err != nil || n == w.records {
			require.NoError(w, err)
			break
		}
	}
}

func (w *workload) franzProduce() {
	ctx := w.Context()
	client, err := kgo.NewClient(kgo.SeedBrokers(w.addrs...), kgo.DefaultProduceTopic(w.topic))
	require.NoError(w, err)
	defer client.Close()
	done := func(_ *kgo.Record, err error) { w.check(err) }
	for i := range w.records {
		client.Produce(ctx, &kgo.Record{Value: w.value(i)}, done)
	}
	require.NoError(w, client.Flush(ctx))
}

func (w *workload) franzConsume() {
	client, err := kgo.NewClient(kgo.SeedBrokers(w.addrs...), kgo.ConsumeTopics(w.topic))
	require.NoError(w, err)
	defer client.Close()
	for n := 0; n < w.records; {
		fetches := client.PollFetches(w.Context())
		require.NoError(w, fetches.Err())
		fetches.EachRecord(func(*kgo.Record) { n++ })
	}
}
