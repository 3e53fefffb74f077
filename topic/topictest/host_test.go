package topictest_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/service"
	"github.com/stelelog/stele/topic/topictest"
)

func TestParallelSubtestsShareACluster(t *testing.T) {
	c := start(t, 1)

	// Without enough processors, parallel subtests would take turns.
	var subtests sync.WaitGroup
	var names sync.Map
	for i := range 8 {
		subtests.Go(func() {
			t.Run(fmt.Sprint(i), func(t *testing.T) {
				client := c.Connect()
				_, taken := names.LoadOrStore(client.Name(), nil)
				require.False(t, taken, client.Name())

				c.WaitReady()
				require.Equal(t, 0, c.Leader("orders", 0))
				produce(t, client)
				c.CutClient(client)
			})
		})
	}
	subtests.Wait()
}

// logRecorder collects the log of a test that pretends to have failed or passed.
type logRecorder struct {
	testing.TB
	failed bool
	log    *strings.Builder
}

func (r logRecorder) Failed() bool                    { return r.failed }
func (r logRecorder) Logf(format string, args ...any) { fmt.Fprintf(r.log, format, args...) }

func panickingHandler(context.Context, stele.QueueMessage) error { panic("out of tea") }

func TestOnlyAFailedTestPrintsTheLog(t *testing.T) {
	logOf := func(failed bool) string {
		var log strings.Builder
		synctest.Test(t, func(t *testing.T) {
			c := topictest.Start(logRecorder{t, failed, &log}, 1)
			s := startService(t, c.Node(0), func(s *service.Service) { s.Work("orders", "jobs", 1, panickingHandler) })
			produce(t, c.Node(0))
			time.Sleep(time.Second)

			for i := range 100 {
				s.Go(fmt.Sprint("noisy-", i), func(context.Context) error { return context.Canceled })
			}
			synctest.Wait()
		})
		return log.String()
	}

	require.Empty(t, logOf(false))

	log := logOf(true)
	require.Contains(t, log, `"panic": "out of tea"`)
	require.Contains(t, log, `"node": "node-0"`)
	require.Regexp(t, `topictest_test\.panickingHandler\n\t.*host_test\.go:\d+\n`, log)
	require.Equal(t, 15, strings.Count(log, "WARN"))
}

// startService declares the topic "orders" with the queue "jobs", and starts the workers that register adds.
func startService(t *testing.T, node *stele.Node, register func(*service.Service)) *service.Service {
	s, err := service.Start(t.Context(), node, service.Config{}, func(ctx context.Context, s *service.Service) error {
		if _, err := node.EnsureTopic(ctx, "orders", stele.TopicConfig{Partitions: 1}); err != nil {
			return err
		}
		register(s)
		_, err := node.EnsureQueue(ctx, "orders", "jobs", stele.QueueConfig{})
		return err
	})
	require.NoError(t, err)
	return s
}

// workerKinds has a function for each kind of worker. It adds a worker whose function or handler calls f.
var workerKinds = map[string]func(s *service.Service, f func(context.Context) error){
	"worker": func(s *service.Service, f func(context.Context) error) { s.Go("worker", f) },
	"queue orders/jobs": func(s *service.Service, f func(context.Context) error) {
		s.Work("orders", "jobs", 2, func(ctx context.Context, _ stele.QueueMessage) error { return f(ctx) })
	},
	"group g": func(s *service.Service, f func(context.Context) error) {
		cfg := stele.ConsumerConfig{Group: "g", Topics: []string{"orders"}}
		s.Consume(cfg, func(ctx context.Context, _ stele.ConsumerRecord) error { return f(ctx) })
	},
	"recurring tick": func(s *service.Service, f func(context.Context) error) {
		cfg := service.RepeatConfig{NoOverlap: true}
		s.RepeatWith("tick", "@every 2s", cfg, func(ctx context.Context, _ time.Time) error { return f(ctx) })
	},
}

// useEverything starts a service with each kind of worker, a producer and a transaction, and returns when f has been
// called by all workers.
func useEverything(t *testing.T, node *stele.Node, f func(context.Context) error) *service.Service {
	var called sync.WaitGroup
	s := startService(t, node, func(s *service.Service) {
		for _, add := range workerKinds {
			called.Add(1)
			done := sync.OnceFunc(called.Done)
			add(s, func(ctx context.Context) error {
				done()
				return f(ctx)
			})
		}
	})

	producer, err := s.Producer()
	require.NoError(t, err)
	_, err = producer.Produce(t.Context(), "orders", stele.Record{})
	require.NoError(t, err)
	require.NoError(t, s.Transact(t.Context(), func(ctx context.Context, tx *stele.Tx) error {
		return tx.Produce(ctx, "orders", stele.Record{})
	}))

	called.Wait()
	return s
}

func untilCanceled(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

func TestIdleServiceStopsWithAnEndedContext(t *testing.T) {
	for _, killed := range [][]int{nil, {1, 2}} {
		synctest.Test(t, func(t *testing.T) {
			c := topictest.Start(t, 3)
			s := useEverything(t, c.Node(0), func(context.Context) error { return nil })
			s.Go("waiting", untilCanceled)
			time.Sleep(time.Second) // halfway between two recurring jobs
			for _, i := range killed {
				c.Kill(i)
			}
			t.Cleanup(func() { require.NoError(t, s.Stop(t.Context()), "killed: %v", killed) })
		})
	}
}

// A program passes the context of signal.NotifyContext to Stop, and then to Shutdown.
func TestStopWithAnEndedContextDropsNoRecord(t *testing.T) {
	for _, cutOff := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := topictest.Start(t, 1)
			client := c.Connect()
			s := startService(t, client, func(s *service.Service) { s.Go("waiting", untilCanceled) })
			producer, err := s.Producer()
			require.NoError(t, err)
			if cutOff {
				c.CutClient(client)
			}
			for range 100 {
				producer.ProduceAsync(t.Context(), "orders", stele.Record{}, func(stele.Position, error) {})
			}

			ctx, cancel := context.WithCancel(t.Context())
			cancel()
			if err := s.Stop(ctx); cutOff {
				require.ErrorIs(t, err, context.Canceled)
			} else {
				require.NoError(t, err)
			}

			c.Heal()
			require.NoError(t, client.Shutdown(ctx))
			ranges, err := c.Node(0).Offsets(t.Context(), "orders")
			require.NoError(t, err)
			require.EqualValues(t, 100, ranges[0].End)
			require.NoError(t, s.Stop(ctx), "after the node has closed")
		})
	}
}

func TestClientStopsBeforeEarlierCleanups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := topictest.Start(t, 1)
		var client *stele.Node
		t.Cleanup(func() { require.ErrorIs(t, client.WaitReady(context.Background()), stele.ErrClosed) })
		client = c.Connect()
	})
}

func TestBusyServiceDoesNotOutwaitAnEndedContext(t *testing.T) {
	for name, add := range workerKinds {
		synctest.Test(t, func(t *testing.T) {
			c := topictest.Start(t, 1)
			called := make(chan struct{}, 1)
			release := make(chan struct{})
			defer close(release)
			s := startService(t, c.Node(0), func(s *service.Service) {
				add(s, func(context.Context) error {
					called <- struct{}{}
					<-release
					return nil
				})
			})
			produce(t, c.Node(0))
			<-called

			ctx, cancel := context.WithCancel(t.Context())
			cancel()
			begin := time.Now()
			require.ErrorContains(t, s.Stop(ctx), fmt.Sprintf("workers [%q] have not stopped", name))
			require.Equal(t, 250*time.Millisecond, time.Since(begin))
		})
	}
}

// Virtual time stops when a test ends, so synctest reports a deadlock if a goroutine is left, or even sleeps.
func TestServiceEndsWithItsNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := topictest.Start(t, 1)
		useEverything(t, c.Node(0), untilCanceled)
		c.Restart(0)
		c.WaitReady()

		s := startService(t, c.Node(0), func(*service.Service) {})
		for _, add := range workerKinds {
			add(s, untilCanceled)
		}
		time.Sleep(5 * time.Second)
	})
}

// A context that ended at the start of Close would cut the leadership transfers short.
func TestAWorkerThatClosesItsNodeKeepsItsContextMeanwhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := topictest.Start(t, 3)
		_, err := c.Node(0).CreateTopic(t.Context(), "orders", stele.TopicConfig{Partitions: 1})
		require.NoError(t, err)
		leader := c.Leader("orders", 0)
		node := c.Node(leader)

		ended := make(chan time.Time, 1)
		startService(t, node, func(s *service.Service) {
			s.Go("stop", func(ctx context.Context) error {
				context.AfterFunc(ctx, func() { ended <- time.Now() })
				c.Partition(leader) // the transfer now takes time
				return node.Close(ctx)
			})
		})

		began := time.Now()
		require.Positive(t, (<-ended).Sub(began))
	})
}

// The manual's recipe for long spans of time.
func TestRetentionPassesWhileTheNodesAreStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := topictest.Start(t, 3)
		_, err := c.Node(0).CreateTopic(t.Context(), "orders", stele.TopicConfig{
			Partitions: 1,
			Retention:  stele.Retention{Age: 24 * time.Hour},
		})
		require.NoError(t, err)
		produce(t, c.Node(0))

		for i := range c.Len() {
			c.Stop(i)
		}
		time.Sleep(25 * time.Hour)
		for i := range c.Len() {
			c.Restart(i)
		}
		c.WaitReady()

		require.Eventually(t, func() bool {
			ranges, err := c.Node(0).Offsets(t.Context(), "orders")
			return err == nil && ranges[0].Start == 1
		}, 10*time.Second, time.Second)
	})
}

// A TestMain has no *testing.T, so it passes a stand-in that has only Helper, Fatalf and Cleanup.
func TestCleanupAfterAWarningWorksWithAStandIn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		standIn := new(exampleT)
		c := topictest.Start(standIn, 1)
		s := startService(t, c.Node(0), func(*service.Service) {})
		s.Go("noisy", func(context.Context) error { return context.Canceled })
		synctest.Wait()

		require.NotPanics(t, standIn.finish)
		require.Equal(t, stele.Closed, c.Node(0).Readiness().Code)
	})
}
