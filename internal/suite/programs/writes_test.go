//go:build integration

package programs

import (
	"context"
	"fmt"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// writeEvery bounds the pause between two writes of a client.
const writeEvery = 3 * time.Second

// A write is one attempt to append a unique value.
type write struct {
	value        string
	writer       string // whose writes to a partition are ordered
	partition    uint32
	offset       stele.Offset // or stele.NoOffset
	effect       effect
	began, ended moment
	sent         time.Time
}

func (w write) String() string {
	return fmt.Sprintf("%q (%s; partition %d, offset %d, sent at %s)", w.value, w.effect, w.partition, w.offset, w.sent.Format("15:04:05.000"))
}

// The writes of a lane are ordered.
type lane struct {
	writer    string
	partition uint32
}

// topicLog holds a topic's values by partition and offset.
type topicLog map[uint32][]string

// positions returns where each value is, or an error if one is there twice.
func (l topicLog) positions() (map[string]stele.Position, error) {
	all := map[string]stele.Position{}
	for partition, values := range l {
		for offset, v := range values {
			at := stele.Position{Partition: partition, Offset: stele.Offset(offset)}
			if first, ok := all[v]; ok {
				return nil, fmt.Errorf("%q is at %v and at %v", v, first, at)
			}
			all[v] = at
		}
	}
	return all, nil
}

// readLogs reads topics that are not compacted.
func readLogs(ctx context.Context, n *stele.Node, topics ...string) (logs []topicLog, _ error) {
	for _, topic := range topics {
		records, err := testcluster.ReadTopic(ctx, n, topic)
		if err != nil {
			return nil, err
		}
		log := topicLog{}
		for _, r := range records {
			if int(r.Offset) != len(log[r.Partition]) {
				return nil, fmt.Errorf("%s/%d has a gap before offset %d", topic, r.Partition, r.Offset)
			}
			log[r.Partition] = append(log[r.Partition], string(r.Value))
		}
		logs = append(logs, log)
	}
	return logs, nil
}

// checkWrites checks that a log holds each write that happened once, none that is
// excluded and nothing else, in the order of each writer.
func checkWrites(writes []*write, log topicLog) error {
	positions, err := log.positions()
	if err != nil {
		return err
	}
	next := map[lane]stele.Offset{}
	for _, w := range writes {
		at, found := positions[w.value]
		delete(positions, w.value)
		switch l := (lane{w.writer, w.partition}); {
		case !found && w.effect == happened:
			return fmt.Errorf("lost write %+v", *w)
		case !found:
		case w.effect == excluded:
			return fmt.Errorf("failed write %+v is at %v", *w, at)
		case at.Partition != w.partition || w.offset != stele.NoOffset && at.Offset != w.offset:
			return fmt.Errorf("write %+v is at %v", *w, at)
		case at.Offset < next[l]:
			return fmt.Errorf("write %+v is at %v, before an earlier one", *w, at)
		default:
			next[l] = at.Offset + 1
		}
	}
	for v, at := range positions {
		return fmt.Errorf("%q at %v was not written to this topic", v, at)
	}
	return nil
}

// A feed is the history of the writes to one topic. Workloads embed it.
type feed struct {
	*trial
	topic  string
	writes []*write
}

func (f *feed) prepare(context.Context, *stele.Node) error { return nil }

func (f *feed) consume(*client) {}

// begin records a new write.
func (f *feed) begin(c *client, writer string, partition uint32) *write {
	w := &write{
		value: c.unique(), writer: writer, partition: partition, offset: stele.NoOffset,
		effect: possible, began: f.now(), ended: never, sent: time.Now(),
	}
	f.record(func() { f.writes = append(f.writes, w) })
	return w
}

func (f *feed) conclude(w *write, e effect) {
	f.record(func() { w.effect, w.ended = e, f.now() })
}

func (w *write) asRecord() stele.Record { return stele.Record{Value: []byte(w.value)} }

// withProducer calls f with a producer, unless the node has stopped.
func (c *client) withProducer(cfg stele.ProducerConfig, f func(*stele.Producer)) {
	if !c.catchUp() {
		return
	}
	producer, err := c.node.NewProducer(cfg)
	if c.vet(err) == nil {
		defer producer.Close(c.ctx)
		f(producer)
	}
}

func (f *feed) write(c *client) {
	c.withProducer(stele.ProducerConfig{}, func(producer *stele.Producer) {
		for c.think(writeEvery) {
			f.produce(c, producer)
		}
	})
}

func (f *feed) produce(c *client, producer *stele.Producer) (*write, error) {
	w := f.begin(c, c.id, c.partition(f.topic))
	err := c.call(func(ctx context.Context) error {
		at, err := producer.ProduceTo(ctx, f.topic, w.partition, w.asRecord())
		if err == nil {
			f.record(func() { w.offset = at[0].Offset })
		}
		return err
	})
	f.conclude(w, c.effectOf(err))
	return w, err
}

func (f *feed) check(ctx context.Context, n *stele.Node) error {
	logs, err := readLogs(ctx, n, f.topic)
	if err != nil {
		return err
	}
	return f.inspect(func() error { return checkWrites(f.writes, logs[0]) })
}
