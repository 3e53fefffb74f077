package topic_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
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
	c.produce("old")
	return c
}

func (c *remoteReaders) open() *topic.Reader {
	r, err := c.outside.Topics.NewReader(c.T.Context(), rig.At("orders", 0), topic.FromStart())
	require.NoError(c.T, err)
	c.T.Cleanup(r.Close)
	return r
}

// follow starts a reader that passes on its values until ctx ends. It overwrites each, as a caller may.
// The first fetch is never shared, so the reader first takes an old record, and then waits for pause.
func (c *remoteReaders) follow(ctx context.Context, pause time.Duration) {
	r := c.open()
	go func() {
		for record, err := range r.Records(ctx) {
			if err != nil {
				c.got <- err.Error()
				return
			}

			c.got <- string(record.Value)
			clear(record.Value)
			if record.Offset == 0 {
				time.Sleep(pause)
			}
		}
	}()
	require.Equal(c.T, "old", <-c.got)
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
			c.follow(t.Context(), 0)
		}
		rig.Pass(10 * time.Millisecond)
		c.fetches.Store(0)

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
			c.follow(ctx, 0)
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
		began := time.Now().Add(time.Second)
		const readers = 3
		for range readers {
			c.follow(t.Context(), time.Until(began))
		}
		c.produce("news")

		rig.Pass(time.Until(began) - 10*time.Millisecond)
		c.Isolate(c.outside.ID, true)
		rig.Pass(100 * time.Millisecond)
		c.Isolate(c.outside.ID, false)

		for range readers {
			require.Equal(t, "news", <-c.got)
		}
		require.InDelta(t, callTimeout, time.Since(began), float64(time.Second))
	})
}

// The response to a shared fetch may have left before the call began.
func TestTheFirstFetchOfACallIsItsOwn(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := startRemoteReaders(t)
		r := c.open()
		for _, err := range r.Records(t.Context()) {
			require.NoError(t, err)
			break
		}
		c.follow(t.Context(), 0)
		rig.Pass(10 * time.Millisecond)

		before := c.fetches.Load()
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		for _, err := range r.Records(ctx) {
			require.ErrorIs(t, err, context.DeadlineExceeded)
		}
		require.Greater(t, c.fetches.Load(), before)
	})
}
