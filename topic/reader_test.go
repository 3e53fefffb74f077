package topic_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

func TestReadersStartWhereTheyAreTold(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		_, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Replicas: 1})
		require.NoError(t, err)
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{Codec: topic.CodecS2})
		for i := range 20 {
			_, err := p.Produce(t.Context(), "orders", topic.Record{Key: []byte("k"), Value: fmt.Append(nil, "value value value value ", i), Headers: []topic.Header{{Key: "h", Value: fmt.Append(nil, i)}}})
			require.NoError(t, err)
		}
		for _, n := range c.Running() { // with the replica and without
			for start, want := range map[topic.Start]storage.Offset{topic.FromStart(): 0, topic.FromOffset(7): 7, topic.FromOffset(20): 20, topic.FromEnd(): 20} {
				r, err := n.Topics.NewReader(t.Context(), rig.At("orders", 0), start)
				require.NoError(t, err)
				require.Equal(t, want, r.Offset())
				require.Equal(t, storage.Offset(20), r.HighWatermark())
				r.Close()
			}
			_, err := n.Topics.NewReader(t.Context(), rig.At("orders", 0), topic.FromOffset(21))
			var out *topic.OutOfRangeError
			require.ErrorAs(t, err, &out)
			require.Equal(t, topic.OutOfRangeError{Topic: "orders", Offset: 21, End: 20}, *out)
			require.ErrorIs(t, err, raftlog.ErrRefused)
			_, err = n.Topics.NewReader(t.Context(), rig.At("nothing", 0), topic.FromStart())
			require.ErrorIs(t, err, metastore.ErrTopicNotFound)

			r, err := n.Topics.NewReader(t.Context(), rig.At("orders", 0), topic.FromOffset(5))
			require.NoError(t, err)
			var kept []topic.ReadRecord
			for record, err := range r.Records(t.Context()) {
				require.NoError(t, err)
				if kept = append(kept, record); len(kept) == 8 {
					break
				}
			}
			require.Equal(t, storage.Offset(13), r.Offset())
			v, err := r.Fetch(t.Context(), 1)
			require.NoError(t, err)
			require.True(t, v.Next())
			require.Equal(t, storage.Offset(13), v.Offset())
			require.False(t, v.Next())
			require.NoError(t, v.Err())
			require.Equal(t, storage.Offset(14), v.End())
			for i, record := range kept { // they are the caller's
				require.Equal(t, storage.Offset(5+i), record.Offset)
				require.Equal(t, fmt.Sprint("value value value value ", 5+i), string(record.Value))
				require.Equal(t, fmt.Sprint(5+i), string(record.Headers[0].Value))
			}
			r.Close()
			_, err = r.Fetch(t.Context(), 1)
			require.ErrorIs(t, err, topic.ErrClosed)
			rig.OneOutcome(t, err)
		}
	})
}

func TestReadersWaitAtTheEnd(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		_, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Replicas: 1})
		require.NoError(t, err)
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
		got := make(chan string)
		for _, n := range c.Running() {
			r, err := n.Topics.NewReader(t.Context(), rig.At("orders", 0), topic.FromEnd())
			require.NoError(t, err)
			defer r.Close()
			go func() {
				for record, err := range r.Records(t.Context()) {
					if err != nil {
						got <- err.Error()
						return
					}
					got <- string(record.Value)
				}
			}()
		}
		rig.Pass(time.Minute)
		begun := time.Now()
		_, err = p.Produce(t.Context(), "orders", rig.Record("news"))
		require.NoError(t, err)
		for range 3 {
			require.Equal(t, "news", <-got)
		}
		require.Less(t, time.Since(begun), 20*time.Millisecond)
		for _, n := range c.Running() {
			c.Crash(n.ID, simfs.Kill)
		}
		for range 3 {
			require.Contains(t, <-got, "closed")
		}
	})
}

// Property: P3
func TestASessionNeverGoesBack(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.New(t, 3, 1)
		c.Config = func(cfg *topic.Config) { cfg.CallTimeout, cfg.FetchWait = time.Second, 500*time.Millisecond }
		c.StartAll()
		c.Create("orders", 1)
		leader := c.Leader("orders", 0)
		behind := c.Node(leader.ID%3 + 1)
		p := rig.NewProducer(t, leader, topic.ProducerConfig{})
		for i := range 10 {
			if i == 5 {
				rig.Pass(time.Second)
				c.Mute(leader.ID, behind.ID)
			}
			_, err := p.Produce(t.Context(), "orders", rig.Record(fmt.Sprint(i)))
			require.NoError(t, err)
		}
		open := func(from topic.Start) *topic.Reader {
			r, err := behind.Topics.NewReader(t.Context(), rig.At("orders", 0), from)
			require.NoError(t, err)
			t.Cleanup(func() { r.Close() })
			return r
		}
		// read returns the offset of the next record, or -1 if none arrives.
		read := func(r *topic.Reader) storage.Offset {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			for record, err := range r.Records(ctx) {
				if err == nil {
					return record.Offset
				}
				require.ErrorIs(t, err, context.DeadlineExceeded)
			}
			return -1
		}
		// Both sessions learn from another node that the partition ends at 10.
		early, late := open(topic.FromTime(time.Unix(1, 0))), open(topic.FromOffset(7))
		require.Equal(t, []storage.Offset{10, 10}, []storage.Offset{early.HighWatermark(), late.HighWatermark()})

		// Only the lagging replica can be reached. It serves a new session, but neither of those.
		c.Isolate(behind.ID, true)
		fresh := open(topic.FromStart())
		require.EqualValues(t, 0, read(fresh))
		require.EqualValues(t, 5, fresh.HighWatermark())
		require.EqualValues(t, -1, read(early))
		require.EqualValues(t, -1, read(late))

		c.Isolate(behind.ID, false)
		for r, first := range map[*topic.Reader]storage.Offset{early: 0, late: 7} {
			for want := first; want < 10; want++ {
				require.Equal(t, want, read(r))
			}
		}
	})
}

func TestOffsetsThatAreNotThere(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		_, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Partitions: 2, Replicas: 1})
		require.NoError(t, err)
		for range 4 {
			_, err := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{}).ProduceTo(t.Context(), "orders", 1, rig.Record("x"))
			require.NoError(t, err)
		}
		for _, n := range c.Running() { // with the replica and without
			for _, from := range []storage.Offset{-1, -1 << 60, 5, 1 << 60} {
				_, err := n.Topics.NewReader(t.Context(), rig.At("orders", 1), topic.FromOffset(from))
				var out *topic.OutOfRangeError
				require.ErrorAs(t, err, &out)
				require.Equal(t, topic.OutOfRangeError{Topic: "orders", Partition: 1, Offset: from, Start: 0, End: 4}, *out)
				rig.SaysWhere(t, err, "orders/1", "[0, 4)")
				rig.OneOutcome(t, err)
			}
		}
	})
}

func TestPartitionsThatAreNotThere(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 2)
		for _, n := range c.Running() {
			_, produced := rig.NewProducer(t, n, topic.ProducerConfig{}).ProduceTo(t.Context(), "orders", 2, rig.Record("x"))
			_, opened := n.Topics.NewReader(t.Context(), rig.At("orders", 2), topic.FromStart())
			for _, err := range []error{produced, opened} {
				var none *topic.NoPartitionError
				require.ErrorAs(t, err, &none)
				require.Equal(t, topic.NoPartitionError{Topic: "orders", Partition: 2, Partitions: 2}, *none)
				rig.SaysWhere(t, err, "partition 2: orders has partitions 0 to 1")
				require.ErrorIs(t, err, raftlog.ErrRefused)
				require.NotErrorIs(t, err, metastore.ErrTopicNotFound)
				rig.OneOutcome(t, err)
			}
		}
		// A node that has missed the topic's recreation refreshes its metadata before refusing.
		leads, _ := c.Node(1).Meta.Leader()
		deaf, by := c.Node(leads%3+1), c.Node(leads)
		p := rig.NewProducer(t, deaf, topic.ProducerConfig{})
		_, err := p.ProduceTo(t.Context(), "orders", 1, rig.Record("x"))
		require.NoError(t, err)
		c.Isolate(deaf.ID, true)
		require.NoError(t, by.Topics.DeleteTopic(t.Context(), "orders"))
		_, err = by.Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Partitions: 3})
		require.NoError(t, err)
		c.Isolate(deaf.ID, false)
		_, err = p.ProduceTo(t.Context(), "orders", 2, rig.Record("x"))
		require.NoError(t, err)
	})
}
