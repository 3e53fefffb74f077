package aged

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
)

// A writer writes one record a second to each partition of its topics. When a write fails, it moves to the next node and
// does not repeat the record. The checks of the past notice if it writes nothing.
type writer struct {
	cluster Cluster
	nodes   int // those that join later are not used
	topics  []Topic

	cancel  context.CancelFunc
	running sync.WaitGroup
	written map[string]int // by topic; owned by the running goroutine
}

func newWriter(cluster Cluster, topics []Topic) *writer {
	return &writer{
		cluster: cluster,
		nodes:   cluster.Len(),
		topics:  topics,
		cancel:  func() {},
		written: map[string]int{},
	}
}

func (w *writer) start() {
	ctx, cancel := context.WithCancel(context.Background())
	w.cancel = cancel

	w.running.Go(func() {
		for i := 0; ; i = (i + 1) % w.nodes {
			w.writeOn(ctx, w.cluster.Node(i))
			if !pause(ctx) {
				return
			}
		}
	})
}

func (w *writer) stop() {
	w.cancel()
	w.running.Wait()
}

// writeOn returns when a write has failed or ctx has ended.
func (w *writer) writeOn(ctx context.Context, node *stele.Node) {
	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		return
	}
	defer producer.Close(ctx)

	for w.writeRound(ctx, node, producer) == nil && pause(ctx) {
	}
}

// writeRound writes one record to each partition, all at once.
func (w *writer) writeRound(ctx context.Context, node *stele.Node, producer *stele.Producer) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()

	partitions := map[string]int{}
	for _, topic := range node.Topics() {
		partitions[topic.Name] = len(topic.Partitions)
	}

	var writes errgroup.Group
	for _, topic := range w.topics {
		for partition := range uint32(partitions[topic.Name]) {
			record := topic.record(w.written[topic.Name])
			w.written[topic.Name]++

			writes.Go(func() error {
				_, err := producer.ProduceTo(ctx, topic.Name, partition, record)
				return err
			})
		}
	}
	return writes.Wait()
}

// pause waits for a second, and reports whether ctx has lasted.
func pause(ctx context.Context) bool {
	select {
	case <-time.After(time.Second):
		return true
	case <-ctx.Done():
		return false
	}
}

// record returns the nth record of a topic.
func (t Topic) record(n int) stele.Record {
	record := stele.Record{
		Key:   fmt.Append(nil, "item-", n%10),
		Value: fmt.Appendf(nil, `{"ID":"%d","Customer":"customer-%d","Item":"%s-%d"}`, n, n%3, t.Name, n),
	}
	if t.Value != nil {
		record.Value = t.Value(n)
	}
	return record
}
