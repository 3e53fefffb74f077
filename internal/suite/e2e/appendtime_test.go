//go:build integration

package e2e

import (
	"testing"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
)

func TestEveryReaderReportsAppendTimes(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		ctx, node := t.Context(), topictest.Start(t, 1).Node(0)
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		_, err := node.CreateTopic(ctx, "t", stele.TopicConfig{})
		must(err)
		p, err := node.NewProducer(stele.ProducerConfig{})
		must(err)
		var before, after [3]time.Time
		for i := range before {
			time.Sleep(time.Second)
			before[i] = time.Now().Truncate(time.Millisecond)
			_, err := p.Produce(ctx, "t", stele.Record{Timestamp: time.Unix(7, 0)})
			must(err)
			after[i] = time.Now()
		}
		check := func(reader string, o stele.Offset, got time.Time) (more bool) {
			t.Helper()
			if got.Before(before[o]) || got.After(after[o]) {
				t.Errorf("%s: record %d was appended at %v, want %v to %v", reader, o, got, before[o], after[o])
			}
			return int(o) < len(before)-1
		}

		r, err := node.NewReader(ctx, stele.TopicPartition{Topic: "t"}, stele.FromStart())
		must(err)
		if got := r.AppendTime(); !got.IsZero() {
			t.Errorf("AppendTime before the first record = %v", got)
		}
		for record, err := range r.Records(ctx) {
			must(err)
			if !check("Reader", record.Offset, r.AppendTime()) {
				break
			}
		}

		r, err = node.NewReader(ctx, stele.TopicPartition{Topic: "t"}, stele.FromStart())
		must(err)
		for more := true; more; {
			v, err := r.Fetch(ctx, 1<<20)
			for must(err); v.Next(); {
				more = check("View", v.Offset(), v.AppendTime())
			}
		}

		all, err := node.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"t"}, StopAtEnd: true})
		must(err)
		defer all.Close()
		for record, err := range all.Records(ctx) {
			must(err)
			check("TopicReader", record.Offset, all.AppendTime())
		}

		c, err := node.NewConsumer(ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"t"}})
		must(err)
		defer c.Close(ctx)
		for more := true; more; {
			records, err := c.Poll(ctx)
			must(err)
			for _, record := range records {
				more = check("Consumer", record.Offset, record.AppendTime())
			}
		}
	})
}
