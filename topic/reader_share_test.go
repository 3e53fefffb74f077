package topic_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/rig"
	"github.com/stelelog/stele/topic/internal/wire"
)

// remoteReaders is a cluster with a node that has no replica of orders/0.
type remoteReaders struct {
	*rig.Cluster
	outside *rig.Node
	fetches atomic.Int64
	got     chan string // values and errors
}

func startRemoteReaders(t *testing.T) *remoteReaders {
	c := &remoteReaders{Cluster: rig.Start(t, 4, 1), got: make(chan string, 1000)}
	c.outside = c.Outside(c.Create("orders", 1).Partitions[0])
	c.OnCall(func(_, _ raftlog.NodeID, method string) error {
		if method == wire.MethodFetch {
			c.fetches.Add(1)
		}
		return nil
	})
	return c
}

func (c *remoteReaders) open() *topic.Reader {
	r, err := c.outside.Topics.NewReader(c.T.Context(), rig.At("orders", 0), topic.FromEnd())
	require.NoError(c.T, err)
	c.T.Cleanup(r.Close)
	return r
}

// follow passes on what r fetches until ctx ends. It overwrites each value, as a caller may.
func (c *remoteReaders) follow(ctx context.Context, r *topic.Reader) {
	for {
		v, err := r.Fetch(ctx, 1<<20)
		if err != nil {
			c.got <- err.Error()
			return
		}
		for v.Next() {
			c.got <- string(v.Record().Value)
			clear(v.Record().Value)
		}
	}
}

func (c *remoteReaders) produce(value string) {
	_, err := rig.NewProducer(c.T, c.outside, topic.ProducerConfig{}).Produce(c.T.Context(), "orders", rig.Record(value))
	require.NoError(c.T, err)
}

func TestRemoteReadersAtTheEndShareAFetch(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		const readers, records = 50, 5
		c := startRemoteReaders(t)
		for range readers {
			go c.follow(t.Context(), c.open())
		}

		for i := range records {
			c.produce(fmt.Sprint(i))
			for range readers {
				require.Equal(t, fmt.Sprint(i), <-c.got)
			}
		}
		require.LessOrEqual(t, c.fetches.Load(), int64(records+1))
	})
}

func TestReadersThatShareAFetchEndSeparately(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := startRemoteReaders(t)
		var stops []context.CancelFunc
		for range 3 {
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			stops = append(stops, stop)
			go c.follow(ctx, c.open())
			rig.Pass(10 * time.Millisecond)
		}

		// The second reader only waits for the fetch, and the first one has sent it.
		began := time.Now()
		for _, i := range []int{1, 0} {
			stops[i]()
			require.Contains(t, <-c.got, context.Canceled.Error())
		}
		require.Zero(t, time.Since(began))

		c.produce("news")
		require.Equal(t, "news", <-c.got)
		require.Less(t, time.Since(began), 50*time.Millisecond)
	})
}

func TestReadersThatShareALostFetchRetryTogether(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		const callTimeout = 10 * time.Second
		c := startRemoteReaders(t)
		readers := []*topic.Reader{c.open(), c.open(), c.open()}
		c.produce("news")

		c.Isolate(c.outside.ID, true)
		began := time.Now()
		for _, r := range readers {
			go c.follow(t.Context(), r)
		}
		rig.Pass(10 * time.Millisecond)
		c.Isolate(c.outside.ID, false)

		for range readers {
			require.Equal(t, "news", <-c.got)
		}
		require.InDelta(t, callTimeout, time.Since(began), float64(time.Second))
	})
}
