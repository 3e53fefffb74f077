package queue_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
	"github.com/stelelog/stele/transport"
)

// The store loses its quorum, and the queue's topic keeps its own, while a task is postponed.
func TestATaskPostponedDuringAnOutageOfTheStoreArrivesOnce(t *testing.T) {
	longtest.SkipSlow(t)
	for name, outage := range map[string]testcluster.Outage{"no messages": testcluster.NoMessages, "no commits": testcluster.NoCommits} {
		t.Run(name, func(t *testing.T) {
			opts := testcluster.Options{NoMetadataHashes: true}
			testcluster.Run(t, opts, func(c *testcluster.Cluster) {
				c.StartAll()
				f := newFixture(c.T, c.Node(0), stele.TopicConfig{Retention: sizeLimit}, stele.QueueConfig{DeleteFinished: true})
				f.produce(0, numbered(0, 3)...)
				f.postpone(1, 80*time.Second)
				f.postpone(1, 100*time.Second)
				f.awaitStart(2)

				end := c.TakeQuorum(c.Group(0, f.store(), 0), outage)
				f.postpone(1, 65*time.Second)
				c.Sleep(15 * time.Second)
				end()
				require.Equal(f, map[int]int{2: 2}, f.finish(2))
				f.receivesNothing(time.Second)
				require.Equal(f, stele.QueueStatus{Depth: 1, Delayed: 1, Acked: 2}, f.counts())
				require.NoError(f, f.q.Replay(f.ctx, stele.FromStart()))
				require.Equal(f, "1", string(f.receive(1)[0].Value))
			})
		})
	}
}

// keepFailing returns the task at offset 0 after each delivery, until another arrives or the time is up.
func (f *fixture) keepFailing(delay, limit time.Duration) (other *stele.QueueMessage) {
	ctx, cancel := context.WithTimeout(f.ctx, limit)
	defer cancel()
	for {
		m, err := f.q.Receive(ctx, 1)
		if err != nil {
			return nil
		}
		if m[0].Offset != 0 {
			return &m[0]
		}
		time.Sleep(time.Second)
		require.NoError(f, f.q.Nack(f.ctx, delay, m...))
	}
}

func TestAFailingTaskDoesNotBlockALargePostponedOne(t *testing.T) {
	for _, delay := range []time.Duration{0, 5 * time.Second} {
		withNode(t, stele.TopicConfig{Retention: sizeLimit}, stele.QueueConfig{DeleteFinished: true}, func(f *fixture, _ *topictest.Cluster) {
			f.produce(0, stele.Record{Value: []byte("small")}, stele.Record{Value: make([]byte, 200<<10)})
			for i := range 7 {
				f.ok(f.node.CreateQueue(f.ctx, "tasks", fmt.Sprint("other", i), stele.QueueConfig{Start: stele.FromEnd()}))
			}
			f.postpone(1, 62*time.Second)
			f.postpone(1, 65*time.Second)
			large := f.keepFailing(delay, 80*time.Second)
			require.NotNil(f, large, "delay %v", delay)
			require.NoError(f, f.q.Ack(f.ctx, *large))
			require.Equal(f, "small", string(f.receive(1)[0].Value))
		})
	}
}

func TestATaskThatAlwaysFailsKeepsNoFinishedRecords(t *testing.T) {
	for _, delay := range []time.Duration{0, 45 * time.Second} {
		withNode(t, stele.TopicConfig{}, stele.QueueConfig{DeleteFinished: true}, func(f *fixture, _ *topictest.Cluster) {
			f.produce(0, numbered(0, 10)...)
			all := f.receive(10)
			require.NoError(f, f.q.Ack(f.ctx, all[1:]...))
			require.NoError(f, f.q.Nack(f.ctx, delay, all[0]))
			require.Nil(f, f.keepFailing(delay, 100*time.Second))
			ranges, err := f.node.Offsets(f.ctx, "tasks")
			require.NoError(f, err)
			require.EqualValues(f, 10, ranges[0].Start, "delay %v", delay)
			require.Equal(f, "0", string(f.receive(1)[0].Value))
		})
	}
}

// losesNext loses the next response of a partition's leader each time that it is armed.
type losesNext struct {
	transport.Transport
	armed atomic.Bool
}

func (l *losesNext) Call(ctx context.Context, addr, method string, request []byte) ([]byte, error) {
	response, err := l.Transport.Call(ctx, addr, method, request)
	if method == "topic.request" && l.armed.Swap(false) {
		return nil, errors.New("response lost")
	}
	return response, err
}

func TestARepeatedCallDoesNotMistakeAPostponedTaskForASettledOne(t *testing.T) {
	for name, settle := range map[string]func(*stele.Queue, context.Context, ...stele.QueueMessage) error{
		"Ack": (*stele.Queue).Ack, "Reject": (*stele.Queue).Reject,
	} {
		virtual.Test(t, func(t *testing.T) {
			c, network := feature.Start(t, 1).Cluster, new(losesNext)
			client := c.Connect(func(cfg *stele.ClientConfig) { network.Transport, cfg.Transport = cfg.Transport, network })
			f := newFixture(t, client, stele.TopicConfig{Retention: sizeLimit}, stele.QueueConfig{DeleteFinished: true, Visibility: time.Second, DeadLetter: "dead"})
			f.produce(0, numbered(0, 2)...)
			late := f.receive(2)
			time.Sleep(2 * time.Second)
			f.postpone(2, 80*time.Second)
			f.awaitStart(2)
			f.produce(0, numbered(2, 1)...)
			late = append(late, f.receive(1)[0])

			network.armed.Store(true)
			err := settle(f.q, f.ctx, late...)
			require.False(f, network.armed.Load())
			require.ErrorIs(f, err, stele.ErrStaleReceipt, name)
			require.ErrorContains(f, err, "2 of 3", name)
			require.Equal(f, map[int]int{3: 2}, f.finish(2))
		})
	}
}
