package rig

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// Encode makes one batch of the records.
func Encode(info batch.Info, now time.Time, records ...topic.Record) []byte {
	var b batch.Builder
	b.Reset(now)
	for i := range records {
		b.Append(&records[i])
	}
	return b.Build(info)
}

// SaysWhere checks that an error names its subject and contains no internal IDs.
func SaysWhere(t *testing.T, err error, texts ...string) {
	t.Helper()
	require.Error(t, err)
	for _, text := range texts {
		require.Contains(t, err.Error(), text)
	}
	require.NotRegexp(t, `\bg\d+\b|raftlog: closed|\n|topic: .*topic: `, err.Error())
}

// KeyFor returns a key that goes to the given one of n partitions.
func KeyFor(partition uint32, n int) []byte {
	for i := 0; ; i++ {
		if key := fmt.Append(nil, "key ", i); topic.PartitionOf(key, uint32(n)) == partition {
			return key
		}
	}
}

// Dump reads a whole partition through a node.
func (n *Node) Dump(name string, partition uint32) (values []string) {
	t := n.Cluster.T
	t.Helper()
	r, err := n.Topics.NewReader(t.Context(), topic.TopicPartition{Topic: name, Partition: partition}, topic.FromEnd())
	require.NoError(t, err)
	end := r.Offset()
	r.Close()

	if r, err = n.Topics.NewReader(t.Context(), topic.TopicPartition{Topic: name, Partition: partition}, topic.FromStart()); err != nil {
		require.NoError(t, err)
	}
	defer r.Close()
	if r.Offset() == end {
		return nil
	}

	for record, err := range r.Records(t.Context()) {
		require.NoError(t, err)
		require.Equal(t, storage.Offset(len(values)), record.Offset)
		values = append(values, string(record.Value))
		if record.Offset+1 == end {
			break
		}
	}
	return values
}

// NewProducer returns a producer on a node.
func NewProducer(t *testing.T, n *Node, cfg topic.ProducerConfig) *topic.Producer {
	t.Helper()
	p, err := n.Topics.NewProducer(cfg)
	require.NoError(t, err)
	return p
}

// Record returns a record without a key.
func Record(value string) topic.Record { return topic.Record{Value: []byte(value)} }

// OneOutcome checks that an error has exactly one outcome.
func OneOutcome(t *testing.T, err error) {
	t.Helper()
	matches := 0
	for _, o := range []error{raftlog.ErrRetry, raftlog.ErrRefused, raftlog.ErrOutcomeUnknown} {
		if errors.Is(err, o) {
			matches++
		}
	}
	require.Equal(t, 1, matches, "%v", err)
}

// Steady is a background producer. It records what was acknowledged, and the longest wait for
// an acknowledgement.
type Steady struct {
	stop    context.CancelFunc
	work    sync.WaitGroup
	values  map[storage.Offset]string
	Longest time.Duration
	err     error
}

// ProduceSteadily produces records of size bytes until End is called.
func (n *Node) ProduceSteadily(t *testing.T, name string, partition uint32, size int) *Steady {
	return n.ProduceEvery(t, 2*time.Millisecond, name, partition, size)
}

// ProduceEvery is ProduceSteadily with a pause between two records.
func (n *Node) ProduceEvery(t *testing.T, pause time.Duration, name string, partition uint32, size int) *Steady {
	p := NewProducer(t, n, topic.ProducerConfig{})
	ctx, stop := context.WithCancel(t.Context())
	s := &Steady{stop: stop, values: map[storage.Offset]string{}}

	s.work.Go(func() {
		last := time.Now()
		for i := 0; ctx.Err() == nil; i++ {
			value := fmt.Sprintf("%d-%s", i, bytes.Repeat([]byte("x"), size))
			at, err := p.ProduceTo(t.Context(), name, partition, Record(value))
			if err != nil {
				s.err = err
				return
			}

			s.values[at[0].Offset] = value
			s.Longest = max(s.Longest, time.Since(last))
			last = time.Now()
			Pass(pause)
		}
	})
	return s
}

// End returns what was acknowledged.
func (s *Steady) End(t *testing.T) map[storage.Offset]string {
	t.Helper()
	s.stop()
	s.work.Wait()
	require.NoError(t, s.err)
	return s.values
}

// RequireOn reads the partition from the replica on a node alone.
func RequireOn(t *testing.T, n *Node, top metastore.Topic, index uint32, want map[storage.Offset]string) {
	t.Helper()
	RequireRange(t, n, top, index, 0, want)
}

// RequireRange is like RequireOn for a partition that begins at start.
func RequireRange(t *testing.T, n *Node, top metastore.Topic, index uint32, start storage.Offset, want map[storage.Offset]string) {
	t.Helper()
	end := storage.Offset(0)
	for at := range want {
		end = max(end, at+1)
	}

	Settle(t, "it has all", func() bool {
		g := n.Group(top.Incarnation, index)
		if g == nil {
			return false
		}
		_, readable := g.Readable()
		return readable && g.Log().NextOffset() >= end
	})

	partition := ext.Partition{Incarnation: top.Incarnation, Index: index}
	for at := start; at < end; {
		fetched, err := n.Topics.Internals().Fetch(t.Context(), n.ID, partition, at, 1<<20, new([]byte))
		require.NoError(t, err)
		data := fetched.Batches
		require.NotEmpty(t, data)

		for len(data) > 0 {
			var b topic.Batch
			b, data, err = topic.ReadBatch(data)
			require.NoError(t, err)
			var it topic.BatchRecords
			for it.Reset(b); it.Next(); at = it.Offset() + 1 {
				if value, ok := want[it.Offset()]; ok {
					require.Equal(t, value, string(it.Record().Value), "offset %d", it.Offset())
				}
			}
			require.NoError(t, it.Err())
		}
	}
}

// At names a partition.
func At(name string, partition uint32) topic.TopicPartition {
	return topic.TopicPartition{Topic: name, Partition: partition}
}
