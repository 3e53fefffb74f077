//go:build integration

package clustertest

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/queue"
)

// withJobs creates the queue "q" with n jobs, and opens it on each of three nodes.
func withJobs(f *feature.Fixture, n int) (queues [3]*stele.Queue) {
	f.Create("jobs", stele.TopicConfig{Partitions: 1})
	f.Write("jobs", 0, make([]stele.Record, n)...)
	f.OK(f.Current().CreateQueue(f.Ctx, "jobs", "q", stele.QueueConfig{}))

	for i := range queues {
		var err error
		queues[i], err = f.Node(i).OpenQueue(f.Ctx, "jobs", "q")
		require.NoError(f, err)
	}
	return queues
}

// stopTogether calls stop for each of three nodes at once, and restarts them. It returns how long the slowest took.
func stopTogether(f *feature.Fixture, stop func(i int, node *stele.Node)) time.Duration {
	began := time.Now()
	var stops sync.WaitGroup
	for i := range 3 {
		node := f.Node(i)
		stops.Go(func() { stop(i, node) })
	}
	stops.Wait()
	took := time.Since(began)

	for i := range 3 {
		f.Restart(i)
	}
	f.WaitReady()
	return took
}

func TestBusyNodesThatCloseTogetherRepeatNoFinishedJob(t *testing.T) {
	for name, c := range map[string]struct {
		step         time.Duration // by which each node's handler outlasts that of the previous node
		awaitWorkers bool
	}{
		"after their workers":  {700 * time.Millisecond, true},
		"beside their workers": {100 * time.Millisecond, false},
	} {
		t.Run(name, func(t *testing.T) {
			feature.Run(t, 3, func(f *feature.Fixture) {
				ctx, signal := context.WithCancel(f.Context())
				var workers [3]sync.WaitGroup
				var running atomic.Int64
				for i, q := range withJobs(f, 3) {
					workers[i].Go(func() {
						_ = q.Run(ctx, func(context.Context, stele.QueueMessage) error {
							running.Add(1)
							<-ctx.Done()
							virtual.Sleep(time.Duration(i) * c.step)
							return nil
						})
					})
				}
				f.Until("each node has a job", func() bool { return running.Load() == 3 })

				signal()
				took := stopTogether(f, func(i int, node *stele.Node) {
					if c.awaitWorkers {
						workers[i].Wait()
					}
					assert.NoError(f, node.Close(ctx))
					workers[i].Wait()
				})
				assert.Less(f, took, 2*c.step+500*time.Millisecond)

				q, err := f.Current().OpenQueue(f.Ctx, "jobs", "q")
				require.NoError(f, err)
				status, err := q.Status(f.Ctx)
				require.NoError(f, err)
				require.Zero(f, status.Depth, "finished jobs that will run again")
			})
		})
	}
}

func TestAJobThatIsRunningAtCloseCanStillWriteItsResult(t *testing.T) {
	feature.Run(t, 3, func(f *feature.Fixture) {
		f.Create("results", stele.TopicConfig{Partitions: 1})
		queues := withJobs(f, 1)
		producer, err := f.Node(0).NewProducer(stele.ProducerConfig{})
		require.NoError(f, err)

		var worker sync.WaitGroup
		running := make(chan struct{})
		worker.Go(func() {
			_ = queues[0].Run(f.Ctx, func(ctx context.Context, _ stele.QueueMessage) error {
				close(running)
				virtual.Sleep(200 * time.Millisecond)
				return feature.ErrOf(producer.Produce(context.WithoutCancel(ctx), "results", feature.Words("done")...))
			})
		})

		<-running
		require.NoError(f, f.Node(0).Close(f.Ctx))
		worker.Wait()

		f.Via = 1
		status, err := queues[1].Status(f.Ctx)
		require.NoError(f, err)
		require.Zero(f, status.Depth, "the job will run again")
		require.Equal(f, "done", f.Text("results"))
	})
}

func TestNodesThatCloseTogetherDeliverTheRecordsOfEach(t *testing.T) {
	feature.Run(t, 3, func(f *feature.Fixture) {
		f.Create("orders", stele.TopicConfig{Partitions: 1})
		pending(f, f.Node((f.Leader("orders", 0)+1)%3), 2000)

		// A node's notice that it is closing can be lost with its transport, and a leader then offers it the
		// leadership for about a second. That is still less than the 3 s for which Close awaits a busy member.
		took := stopTogether(f, func(_ int, node *stele.Node) { assert.NoError(f, node.Close(f.Ctx)) })
		require.Less(f, took, 2*time.Second)
		require.Equal(f, 2000, len(f.Read("orders")))
	})
}

func TestNodesThatCloseTogetherLetAConsumerCommit(t *testing.T) {
	feature.Run(t, 3, func(f *feature.Fixture) {
		f.Create("orders", stele.TopicConfig{Partitions: 1})
		f.Write("orders", 0, feature.Words("a")...)
		consumer, err := f.Node(2).NewConsumer(f.Ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"orders"}})
		require.NoError(f, err)
		records, err := consumer.Poll(f.Ctx)
		require.NoError(f, err)

		took := stopTogether(f, func(i int, node *stele.Node) {
			if i == 2 {
				virtual.Sleep(time.Second)
				assert.NoError(f, consumer.CommitRecords(f.Within(time.Second), records...))
				assert.NoError(f, consumer.Close(f.Ctx))
			}
			assert.NoError(f, node.Close(f.Ctx))
		})
		require.Less(f, took, 1500*time.Millisecond)
	})
}

func TestCloseWaitsOnlyForABusyMemberThatNeedsIt(t *testing.T) {
	for name, c := range map[string]struct {
		busy  bool
		limit time.Duration // of the second Close
		takes time.Duration
	}{
		"idle":                {false, time.Minute, 0},
		"busy":                {true, time.Minute, 3 * time.Second},
		"busy, with deadline": {true, 2 * time.Second, time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			feature.Run(t, 3, func(f *feature.Fixture) {
				q := withJobs(f, 1)[2]
				ctx, cancel := context.WithCancel(f.Ctx)
				var worker sync.WaitGroup
				defer worker.Wait()
				defer f.Kill(2)
				defer cancel()

				var handled atomic.Bool
				worker.Go(func() {
					_ = q.Work(ctx, queue.WorkConfig{}, func(ctx context.Context, _ stele.QueueMessage) error {
						handled.Store(true)
						if c.busy {
							<-ctx.Done()
						}
						return nil
					})
				})
				f.Until("the job has begun", handled.Load)

				timeOfClose := func(i int) time.Duration {
					began := time.Now()
					require.NoError(f, f.Node(i).Close(f.Within(c.limit)))
					return time.Since(began)
				}
				require.Less(f, timeOfClose(0), 200*time.Millisecond, "a majority stays")
				require.InDelta(f, c.takes, timeOfClose(1), float64(200*time.Millisecond))
			})
		})
	}
}

func TestCloseWaitsForAConsumerOnlyWhileItHasWork(t *testing.T) {
	type loop func(context.Context, *feature.Fixture, *stele.Consumer)
	running := func(handle func(context.Context, *stele.Consumer, stele.ConsumerRecord) error) loop {
		return func(ctx context.Context, _ *feature.Fixture, c *stele.Consumer) {
			_ = c.Run(ctx, func(ctx context.Context, r stele.ConsumerRecord) error { return handle(ctx, c, r) })
		}
	}

	for name, c := range map[string]struct {
		loop  loop
		takes time.Duration
	}{
		"never polled": {loop: func(context.Context, *feature.Fixture, *stele.Consumer) {}},
		"caught up":    {loop: running(func(context.Context, *stele.Consumer, stele.ConsumerRecord) error { return nil })},
		"caught up in transactions": {loop: func(ctx context.Context, f *feature.Fixture, c *stele.Consumer) {
			transactor, err := f.Node(2).NewTransactor(ctx, stele.TransactorConfig{Consumer: c})
			if assert.NoError(f, err) {
				_ = transactor.Run(ctx, func(context.Context, *stele.Tx, stele.ConsumerRecord) error { return nil })
			}
		}},
		"an uncommitted record": {takes: 3 * time.Second, loop: func(ctx context.Context, f *feature.Fixture, c *stele.Consumer) {
			assert.NoError(f, feature.ErrOf(c.Poll(ctx)))
		}},
		"a handler that has committed": {
			takes: 3 * time.Second,
			loop: running(func(ctx context.Context, c *stele.Consumer, r stele.ConsumerRecord) error {
				err := c.CommitRecords(ctx, r)
				<-ctx.Done()
				return err
			}),
		},
	} {
		t.Run(name, func(t *testing.T) {
			feature.Run(t, 3, func(f *feature.Fixture) {
				f.Create("orders", stele.TopicConfig{Partitions: 2})
				f.Write("orders", 0, feature.Words("a")...)
				consumer, err := f.Node(2).NewConsumer(f.Ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"orders"}})
				require.NoError(f, err)

				ctx, cancel := context.WithCancel(f.Ctx)
				var worker sync.WaitGroup
				defer worker.Wait()
				defer f.Kill(2)
				defer cancel()
				worker.Go(func() { c.loop(ctx, f, consumer) })
				time.Sleep(2 * time.Second) // for the commit

				began := time.Now()
				require.NoError(f, f.Node(0).Close(f.Ctx))
				require.NoError(f, f.Node(1).Close(f.Ctx))
				if c.takes == 0 { // after a wait, the last node also tries to transfer its leaderships
					require.NoError(f, f.Node(2).Close(f.Ctx))
				}
				require.InDelta(f, c.takes, time.Since(began), float64(200*time.Millisecond))
			})
		})
	}
}
