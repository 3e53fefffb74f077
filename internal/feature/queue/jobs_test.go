package queue_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/group"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/topictest"
)

// work runs workers until the returned function is called or the test ends.
func (f *fixture) work(workers int, handle func(context.Context, stele.QueueMessage) error) (stop func()) {
	ctx, cancel := context.WithCancel(f.ctx)
	var group sync.WaitGroup
	for q := f.q; workers > 0; workers-- {
		group.Go(func() { _ = q.Run(ctx, handle) })
	}
	stop = func() { cancel(); group.Wait() }
	f.Cleanup(stop)
	return stop
}

func TestRetriesAndNewTasksShareTheWorkers(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
		f.produce(0, numbered(0, 8)...)
		stop := f.work(1, func(_ context.Context, m stele.QueueMessage) error {
			if m.Offset == 7 && m.Attempt == 2 {
				return nil // so a retry is not starved by other retries either
			}
			time.Sleep(10 * time.Second)
			return errors.New("failure")
		})
		defer stop()
		time.Sleep(5 * time.Minute)
		require.EqualValues(f, 1, f.status().Acked)
	})
}

func TestDowntimeCounts(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{Visibility: time.Minute}, func(f *fixture, c *topictest.Cluster) {
		f.produce(0, numbered(0, 3)...)
		held, began := f.receive(3), time.Now()
		require.NoError(f, f.q.Nack(f.ctx, 9*time.Minute, held[0]))
		c.Stop(0)
		time.Sleep(8 * time.Minute)
		c.Restart(0)
		f.use(c.Node(0))
		f.receivesNothing(300 * time.Millisecond) // workers get a moment to extend their leases
		require.NoError(f, f.q.Extend(f.ctx, time.Hour, held[1]))
		require.Equal(f, held[2].Offset, f.receive(1)[0].Offset)
		require.Less(f, time.Since(began), 8*time.Minute+5*time.Second)
		require.Equal(f, held[0].Offset, f.receive(1)[0].Offset)
		require.WithinRange(f, time.Now(), began.Add(9*time.Minute), began.Add(9*time.Minute+time.Second))
	})
}

func TestDelayEndsAcrossRestarts(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, c *topictest.Cluster) {
		f.produce(0, numbered(0, 1)...)
		require.NoError(f, f.q.Nack(f.ctx, 8*time.Second, f.receive(1)...))
		time.Sleep(5 * time.Second)
		c.Restart(0)
		f.use(c.Node(0))
		time.Sleep(5 * time.Second)
		require.Zero(f, f.status().Delayed)
	})
}

func TestOneWrongClockEndsNoDelay(t *testing.T) {
	testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
		c.StartAll()
		f := newFixture(c.T, c.Node(0), stele.TopicConfig{Replicas: 1}, stele.QueueConfig{})
		f.produce(0, numbered(0, 1)...)
		require.NoError(f, f.q.Nack(f.ctx, 30*time.Minute, f.receive(1)...))
		for i := range 3 { // one of them leads
			for j := range 3 {
				c.Close(j)
			}
			c.Jump(i, time.Hour)
			c.StartAll()
			f.use(c.Node(0))
			f.receivesNothing(4 * time.Second)
			c.Jump(i, -time.Hour)
		}
	})
}

// While a node is down, one slow clock holds the majority's time back. Its return is no downtime.
func TestOneSlowClockEndsNoDelay(t *testing.T) {
	testcluster.Run(t, testcluster.Options{NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		c.StartAll()
		f := newFixture(c.T, c.Node(0), stele.TopicConfig{}, stele.QueueConfig{})
		f.produce(0, numbered(0, 1)...)
		c.Close(2)
		c.Jump(0, -55*time.Second)
		c.Sleep(40 * time.Second) // the nodes compare their clocks
		require.NoError(f, f.q.Nack(f.ctx, 50*time.Second, f.receive(1)...))
		c.Start(2)
		c.Sleep(5 * time.Second) // it counts as alive again
		for i := range 3 {
			c.Kill(i)
		}
		c.StartAll()
		f.use(c.Node(0))
		f.receivesNothing(10 * time.Second)
		require.Len(f, f.receive(1), 1)
	})
}

func TestLateAck(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{DeadLetter: "dead"}, func(f *fixture, _ *topictest.Cluster) {
		f.produce(0, numbered(0, 2)...)
		late := f.receive(2)
		time.Sleep(31 * time.Second)
		again := f.receive(1)
		require.ErrorIs(f, f.q.Ack(f.ctx, late[0]), stele.ErrStaleReceipt, "it was leased again")
		require.NoError(f, f.q.Ack(f.ctx, late[1], again[0]))
		require.Zero(f, f.status().Depth)
	})
}

// The letter may have arrived while its confirmation has not, so no Ack can recall it.
func TestLateAckOfTheLastAttempt(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{DeadLetter: "dead", MaxAttempts: 1, Visibility: time.Second}, func(f *fixture, _ *topictest.Cluster) {
		f.produce(0, numbered(0, 1)...)
		require.NoError(f, f.node.DeleteTopic(f.ctx, "dead", stele.WithGrace(time.Hour)))
		late := f.receive(1)
		time.Sleep(2 * time.Second)
		require.EqualValues(f, 1, f.status().Failed)
		require.ErrorIs(f, f.q.Ack(f.ctx, late...), stele.ErrStaleReceipt)
		f.ok(f.node.UndeleteTopic(f.ctx, "dead"))
		s := f.drained()
		require.ErrorIs(f, f.q.Ack(f.ctx, late...), stele.ErrStaleReceipt)
		require.Equal(f, []int64{0, 1}, []int64{s.Acked, s.DeadLettered})
		require.Len(f, f.deadLetters(), 1)
	})
}

func TestDeadLettersCarryOneOriginAndTheError(t *testing.T) {
	config := stele.QueueConfig{DeadLetter: "dead", MaxAttempts: 2}
	withNode(t, stele.TopicConfig{}, config, func(f *fixture, _ *topictest.Cluster) {
		f.produce(0, stele.Record{Headers: []stele.Header{{Key: "stele-queue", Value: []byte("earlier")}, {Key: "stele-error"}, {Key: "stele-own"}}})
		defer f.work(1, func(_ context.Context, m stele.QueueMessage) error { return fmt.Errorf("failure %d", m.Attempt) })()
		f.drained()
		require.Regexp(f, `^\[{stele-own } {stele-first-offset queue/\w+/0/\w+/0/q} {stele-topic tasks} {stele-queue q} {stele-partition 0} {stele-offset 0} `+
			`{stele-attempts 2} {stele-reason exhausted} {stele-error failure 2}\]$`,
			fmt.Sprintf("%s", f.deadLetters()[0].Headers))
	})
}

// Partition 0, which holds the definitions, is among those that become unavailable.
func TestUnavailablePartitionsDelayNoOthers(t *testing.T) {
	const each = 5
	for _, fault := range []string{"dead", "silent"} {
		t.Run(fault, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				var taps [4]*tap
				var addrs [4]string
				c := topictest.Start(t, 4, func(cfg *stele.Config) {
					i := cfg.Name[len("node-")] - '0'
					taps[i], addrs[i] = &tap{Transport: cfg.Transport}, cfg.InitialMembers[i].Addr
					cfg.Transport, cfg.Tick = taps[i], 100*time.Millisecond
				})
				partitions := longtest.Pick[uint32](16, 200)
				f := newFixture(t, c.Node(0), stele.TopicConfig{Partitions: partitions, Replicas: 1}, stele.QueueConfig{})
				broken, healthy := c.Leader("tasks", 0), map[uint32]bool{}
				for p := range partitions {
					f.produce(p, numbered(0, each)...)
					if c.Leader("tasks", p) != broken {
						healthy[p] = true
					}
				}
				worker := (broken + 1) % 4
				f.use(c.Node(worker))
				var done atomic.Int64
				var once sync.Once
				holding, resume := make(chan struct{}), make(chan struct{})
				defer f.work(1, func(_ context.Context, m stele.QueueMessage) error {
					if healthy[m.Partition] {
						done.Add(1)
					} else {
						once.Do(func() { close(holding); <-resume })
					}
					return nil
				})()
				<-holding
				if fault == "dead" {
					c.Kill(broken)
				} else {
					taps[worker].silent.Store(&addrs[broken])
				}
				close(resume)
				time.Sleep(5 * time.Second)
				assert.EqualValues(f, each*len(healthy), done.Load())

				ctx, cancel := context.WithTimeout(f.ctx, 5*time.Second)
				defer cancel()
				assert.NoError(f, errOf(f.node.CreateQueue(ctx, "tasks", "q", stele.QueueConfig{})), "a worker can start")
				assert.NoError(f, errOf(f.node.ListQueues(ctx, "tasks")))
				err := errOf(f.node.OpenQueue(ctx, "tasks", "other"))
				assert.Equal(f, stele.OutcomeRetry, stele.OutcomeOf(err), "only partition 0 knows that a queue does not exist: %v", err)
			})
		})
	}
}

func TestSetConfig(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := topictest.Start(t, 2, func(cfg *stele.Config) { cfg.Tick = 100 * time.Millisecond })
		f := newFixture(t, c.Node(0), stele.TopicConfig{Partitions: 2}, stele.QueueConfig{})
		f.produce(1, numbered(0, 2)...)
		require.NoError(f, f.q.Ack(f.ctx, f.receive(1)...))
		held := f.receive(1)

		admin := *f
		admin.use(c.Node(1))
		config := stele.QueueConfig{Visibility: time.Second, DeadLetter: "dead", MaxAttempts: 2, RetryDelay: time.Millisecond}
		require.NoError(f, admin.q.SetConfig(f.ctx, config))
		require.Equal(f, config, f.status().Config)
		f.ok(f.node.CreateQueue(f.ctx, "tasks", "q", config))
		require.ErrorIs(f, errOf(f.node.CreateQueue(f.ctx, "tasks", "q", stele.QueueConfig{})), stele.ErrQueueExists)
		require.NoError(f, f.q.Reject(f.ctx, held...), "the old handle has a dead-letter topic now")

		f.produce(1, numbered(2, 1)...)
		var calls atomic.Int64
		defer f.work(2, func(ctx context.Context, _ stele.QueueMessage) error {
			calls.Add(1)
			time.Sleep(2 * time.Second)
			assert.NoError(f, ctx.Err(), "the shorter lease is extended in time")
			return errors.New("failure")
		})()
		s := f.drained()
		require.Equal(f, []int64{1, 2, 2}, []int64{s.Acked, s.DeadLettered, calls.Load()})

		require.ErrorIs(f, f.q.SetConfig(f.ctx, stele.QueueConfig{DeadLetter: "missing"}), stele.ErrTopicNotFound)
		for _, bad := range []stele.QueueConfig{{RetryDelay: -1}, {MaxRetryDelay: time.Millisecond}, {Timeout: -1}, {Timeout: 1 << 62}} {
			require.ErrorAs(f, f.q.SetConfig(f.ctx, bad), new(*stele.InvalidError))
		}
	})
}

func TestRetryDelays(t *testing.T) {
	config := stele.QueueConfig{RetryDelay: 4 * time.Second, MaxRetryDelay: 10 * time.Second}
	withNode(t, stele.TopicConfig{}, config, func(f *fixture, _ *topictest.Cluster) {
		f.produce(0, numbered(0, 10)...)
		var failed [10]time.Time
		distinct := map[time.Duration]bool{}
		stop := f.work(1, func(_ context.Context, m stele.QueueMessage) error {
			if want := []time.Duration{0, 4, 8, 10}[m.Attempt-1] * time.Second; want > 0 {
				waited := time.Since(failed[m.Offset])
				assert.True(f, waited >= want*3/4-time.Millisecond && waited <= want+20*time.Millisecond, "attempt %d after %v", m.Attempt, waited)
				distinct[waited.Round(50*time.Millisecond)] = true
			}
			failed[m.Offset] = time.Now()
			if m.Attempt < 4 {
				return errors.New("failure")
			}
			return nil
		})
		f.drained()
		stop()
		require.Greater(f, len(distinct), 10, "jitter")
	})
}

func TestHandlerVerdicts(t *testing.T) {
	require.NoError(t, queue.Permanent(nil))
	for _, dead := range []string{"", "dead"} {
		virtual.Test(t, func(t *testing.T) {
			c := topictest.Start(t, 1, func(cfg *stele.Config) { cfg.Tick = 100 * time.Millisecond })
			f := newFixture(t, c.Node(0), stele.TopicConfig{}, stele.QueueConfig{DeadLetter: dead})
			f.produce(0, numbered(0, 1)...)
			began := time.Now()
			defer f.work(1, func(_ context.Context, m stele.QueueMessage) error {
				if m.Attempt == 1 {
					return queue.RetryAfter(5*time.Second, nil)
				}
				assert.InDelta(f, 5, time.Since(began).Seconds(), 0.1)
				return fmt.Errorf("wrapped: %w", queue.Permanent(errors.New(strings.Repeat("é", 1000))))
			})()
			s := f.drained()
			switch totals := []int64{s.Acked, s.DeadLettered, s.Discarded}; {
			case dead != "":
				require.Equal(f, []int64{0, 1, 0}, totals)
				last := "wrapped: " + strings.Repeat("é", 251)
				headers := f.deadLetters()[0].Headers
				require.Equal(f, last, string(headers[len(headers)-1].Value))
			default:
				require.Equal(f, []int64{0, 0, 1}, totals)
			}
		})
	}
}

func TestHungHandlerDelaysOnlyItsTask(t *testing.T) {
	config := stele.QueueConfig{Timeout: 2 * time.Second, RetryDelay: time.Millisecond, DeadLetter: "dead"}
	withNode(t, stele.TopicConfig{}, config, func(f *fixture, _ *topictest.Cluster) {
		f.produce(0, numbered(0, 20)...)
		var hung atomic.Int64
		defer f.work(1, func(ctx context.Context, m stele.QueueMessage) error {
			switch m.Offset {
			case 0:
				hung.Add(1)
				<-f.ctx.Done()
			case 1:
				<-ctx.Done()
				return queue.Permanent(context.Cause(ctx))
			}
			return nil
		})()
		s := f.drained()
		require.Equal(f, []int64{18, 2, 3}, []int64{s.Acked, s.DeadLettered, hung.Load()})
		require.Contains(f, fmt.Sprintf("%s", f.deadLetters()[0].Headers), "the handler timed out: context deadline exceeded")
	})
}

func TestHungHandlerWithoutTimeout(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.WarnLevel)
		c := topictest.Start(t, 1, func(cfg *stele.Config) { cfg.Tick, cfg.Logger = 250*time.Millisecond, zap.New(core) })
		f := newFixture(t, c.Node(0), stele.TopicConfig{}, stele.QueueConfig{Visibility: 15 * time.Minute})
		f.ctx = t.Context()
		f.produce(0, numbered(0, 10)...)
		release := make(chan struct{})
		defer f.work(2, func(_ context.Context, m stele.QueueMessage) error {
			if m.Offset == 0 && m.Attempt == 1 {
				<-release
			}
			return nil
		})()
		defer close(release)
		time.Sleep(59 * time.Minute)
		require.EqualValues(f, 9, f.status().Acked)
		require.Zero(f, logs.FilterMessageSnippet("blocks its worker").Len())
		time.Sleep(17 * time.Minute)
		require.EqualValues(f, 10, f.status().Acked, "the other worker took the record")
		require.Equal(f, 1, logs.FilterMessageSnippet("blocks its worker").Len())
	})
}

// A record that is not settled keeps the entries behind it, and the status says so.
func TestEntriesBehindAHeldRecord(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		c := topictest.Start(t, 1, func(cfg *stele.Config) { cfg.Tick, cfg.SegmentBytes = 100*time.Millisecond, 1<<20 })
		f := newFixture(t, c.Node(0), stele.TopicConfig{Retention: stele.Retention{Bytes: 1 << 20}}, stele.QueueConfig{})
		status := func() stele.PartitionStatus {
			all := f.node.Status().Partitions
			return all[slices.IndexFunc(all, func(p stele.PartitionStatus) bool { return p.Topic == "tasks" })]
		}
		f.produce(0, numbered(0, 1)...)
		held := slices.Repeat(f.receive(1), 4096)
		for status().LogBytes < 68<<20 {
			require.NoError(f, f.q.Extend(f.ctx, time.Hour, held...))
		}
		time.Sleep(15 * time.Second)
		require.Contains(f, status().RetentionWaits, "the record at offset 0 is still needed")
		require.Zero(f, status().Start)

		require.NoError(f, f.q.Ack(f.ctx, held[0]))
		time.Sleep(15 * time.Second)
		require.Empty(f, status().RetentionWaits)
		require.Less(f, status().LogBytes, int64(66<<20))
		require.Zero(f, f.status().Removed)
	})
}

// redriveTogether returns the sum of what concurrent calls of Redrive report.
func (f *fixture) redriveTogether() int {
	var callers sync.WaitGroup
	var sent atomic.Int64
	for range 4 {
		callers.Go(func() {
			n, err := f.q.Redrive(f.ctx)
			assert.NoError(f, err)
			sent.Add(int64(n))
		})
	}
	callers.Wait()
	return int(sent.Load())
}

func TestRedrive(t *testing.T) {
	withNode(t, stele.TopicConfig{Partitions: 2}, stele.QueueConfig{DeadLetter: "dead"}, func(f *fixture, c *topictest.Cluster) {
		redrives := func(want int) {
			f.Helper()
			n, err := f.q.Redrive(f.ctx)
			require.NoError(f, err)
			require.Equal(f, want, n)
		}
		redrives(0)
		other := *f
		other.q, _ = f.node.CreateQueue(f.ctx, "tasks", "other", stele.QueueConfig{DeadLetter: "dead"})
		record := stele.Record{Key: []byte("k"), Value: make([]byte, 200<<10), Headers: []stele.Header{{Key: "h"}}, Timestamp: time.UnixMilli(5)}
		f.produce(1, record, record, record, record)
		for _, f := range []*fixture{&other, f} {
			require.NoError(f, f.q.Reject(f.ctx, f.receive(4)...))
			f.drained()
		}
		require.Equal(f, 4, f.redriveTogether())
		require.EqualValues(f, 4, f.status().Depth)
		back := f.receive(4)
		require.Equal(f, []any{record, uint32(1), 1}, []any{back[3].Record, back[3].Partition, back[3].Attempt})
		other.receivesNothing(time.Second)
		require.Zero(f, other.status().Depth)

		require.NoError(f, f.q.Ack(f.ctx, back[1:]...))
		require.NoError(f, f.q.Reject(f.ctx, back[0]))
		f.drained()
		require.Len(f, f.deadLetters()[8].Headers, 8, "its own, its first offset, and those of the last letter alone")
		c.Restart(0)
		f.use(c.Node(0))
		redrives(1)
		redrives(0)
		require.EqualValues(f, 1, f.status().Depth)
	})
}

func TestDeleteFinished(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{DeleteFinished: true}, func(f *fixture, c *topictest.Cluster) {
		start := func() stele.Offset {
			time.Sleep(15 * time.Second)
			return f.reader("tasks", stele.FromStart()).Offset()
		}
		other := f.queues(2)[1]
		f.produce(0, slices.Repeat([]stele.Record{{Value: make([]byte, 100<<10)}}, 5)...)
		require.NoError(f, f.q.Ack(f.ctx, f.receive(4)...))
		held := other.receive(5)
		require.NoError(f, other.q.Ack(f.ctx, held[0], held[1], held[3], held[4]))
		require.EqualValues(f, 2, start())

		require.NoError(f, other.q.Ack(f.ctx, held[2]))
		c.Restart(0)
		f.use(c.Node(0))
		require.EqualValues(f, 4, start())
		require.NoError(f, f.q.Ack(f.ctx, f.receive(1)...))
		time.Sleep(time.Minute)
		require.EqualValues(f, 5, start())
		require.Less(f, f.logBytes(), int64(10<<10))
		require.Zero(f, f.status().Removed)

		require.NoError(f, f.node.DeleteQueue(f.ctx, "tasks", "q"))
		require.NoError(f, f.node.DeleteQueue(f.ctx, "tasks", "1"))
		f.produce(0, numbered(0, 1)...)
		require.EqualValues(f, 5, start(), "without a queue, nothing is finished")
	})
}

func TestRunNamesTheRecordWhenTooManyHandlersHang(t *testing.T) {
	const limit = 1000
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{Timeout: time.Millisecond, RetryDelay: time.Hour}, func(f *fixture, _ *topictest.Cluster) {
		hang := func(context.Context, stele.QueueMessage) error { <-f.ctx.Done(); return nil }
		f.produce(0, numbered(0, limit-1)...)
		stop := f.work(limit/2, hang)
		for f.status().Delayed < limit-1 {
			time.Sleep(time.Second)
		}
		stop()
		f.produce(0, numbered(0, 1)...)
		var failed *group.RecordError
		require.ErrorAs(f, f.q.Run(f.ctx, hang), &failed)
		require.Equal(f, group.RecordError{Topic: "tasks", Offset: limit - 1, Err: failed.Err}, *failed)
		require.EqualValues(f, limit, f.status().Delayed)
	})
}
