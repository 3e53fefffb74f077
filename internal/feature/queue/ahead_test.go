package queue_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/topictest"
)

// A single worker runs the offsets 0 to 7 of a backlog singly. Its first pair then has these.
const firstOfPair, secondOfPair = 8, 9

// A journal notes the deliveries that a handler has seen.
type journal struct {
	mu       sync.Mutex
	offsets  []stele.Offset
	attempts []int
}

// handler returns a handler that notes each job, and calls special for the first attempt at an offset.
func (j *journal) handler(at stele.Offset, special func() error) func(context.Context, stele.QueueMessage) error {
	return func(_ context.Context, m stele.QueueMessage) error {
		j.mu.Lock()
		j.offsets = append(j.offsets, m.Offset)
		j.attempts = append(j.attempts, m.Attempt)
		j.mu.Unlock()

		if m.Offset == at && m.Attempt == 1 {
			return special()
		}
		return nil
	}
}

func (j *journal) len() int {
	j.mu.Lock()
	defer j.mu.Unlock()
	return len(j.offsets)
}

// mostLeased runs one worker through a backlog of 20 jobs, and returns the most leases that a handler has seen.
func (f *fixture) mostLeased(handle func(stele.QueueMessage)) (most int64) {
	f.produce(0, numbered(0, 20)...)
	stop := f.work(1, func(_ context.Context, m stele.QueueMessage) error {
		most = max(most, f.status().Leased)
		handle(m)
		return nil
	})
	f.drained()
	stop()
	return most
}

func TestShortJobsOfABacklogTakeOneRequestPerPair(t *testing.T) {
	withRemoteLeader(t, 1+100, func(f *fixture, tap *tap) {
		var requests int64
		stop := f.work(1, func(context.Context, stele.QueueMessage) error {
			requests = tap.calls.Load()
			return nil
		})
		time.Sleep(time.Second)
		stop()

		require.EqualValues(f, 8+92/2, requests)
		require.EqualValues(f, 1+100, f.status().Acked)
	})
}

func TestWhichJobsAreLeasedAhead(t *testing.T) {
	for name, c := range map[string]struct {
		config  stele.QueueConfig
		version uint64
		takes   func(stele.Offset) time.Duration
		leased  int64
	}{
		"short jobs":        {leased: 2},
		"a single attempt":  {config: stele.QueueConfig{DeadLetter: "dead", MaxAttempts: 1}, leased: 1},
		"short leases":      {config: stele.QueueConfig{Visibility: 999 * time.Millisecond}, leased: 1},
		"members of 0.12.0": {version: 10, leased: 1},
		"long jobs":         {takes: func(stele.Offset) time.Duration { return 10 * time.Millisecond }, leased: 1},
		"some long jobs":    {takes: func(o stele.Offset) time.Duration { return time.Duration(o%8/7) * time.Second }, leased: 1},
	} {
		t.Run(name, func(t *testing.T) {
			feature.Run(t, 1, func(cluster *feature.Fixture) {
				f := newFixture(cluster.TB, cluster.Node(0), stele.TopicConfig{}, c.config)
				require.Equal(f, c.leased, f.mostLeased(func(m stele.QueueMessage) {
					if c.takes != nil {
						time.Sleep(c.takes(m.Offset))
					}
				}))
			}, func(cfg *stele.Config) { cfg.MaxVersion = c.version })
		})
	}
}

func TestRetriesAreNotLeasedInPairs(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
		f.produce(0, numbered(0, 20)...)
		require.NoError(f, f.q.Nack(f.ctx, 0, f.receive(20)...))
		f.produce(0, numbered(20, 20)...)

		// Retries and first attempts alternate, so each pair would have a retry until the last has run.
		pairs := 0
		f.mostLeased(func(m stele.QueueMessage) {
			leased := collect(f, f.q.Jobs(f.ctx, stele.JobLeased))
			if len(leased) > 1 {
				pairs++
				assert.False(f, slices.ContainsFunc(leased, func(j stele.QueueJob) bool { return j.Attempts > 1 }))
			}
		})
		require.NotZero(f, pairs)
	})
}

func TestAJobThatCrashesItsWorkersDeadLettersNoOther(t *testing.T) {
	for _, poison := range []stele.Offset{firstOfPair, secondOfPair} {
		config := stele.QueueConfig{DeadLetter: "dead", MaxAttempts: 2, Visibility: time.Second}
		withNode(t, stele.TopicConfig{}, config, func(f *fixture, c *topictest.Cluster) {
			f.produce(0, numbered(0, secondOfPair+1)...)
			for _, leases := range []int64{2, 1, 1} { // retries run singly, and the last attempt is repeated once
				client, _ := f.onClient(c)
				crashed := make(chan struct{})
				client.work(1, func(ctx context.Context, m stele.QueueMessage) error {
					if m.Offset == poison {
						c.CutClient(client.node)
						close(crashed)
						<-ctx.Done()
					}
					return nil
				})
				<-crashed
				client.node.Abort()
				require.Equal(f, leases, f.status().Leased)
			}

			f.work(1, sleepFor)
			require.EqualValues(f, secondOfPair, f.drained().Acked)
			require.Len(f, f.deadLetters(), 1)
		})
	}
}

func TestAJobThatSuddenlyTakesLongHoldsNoOther(t *testing.T) {
	for _, slow := range []stele.Offset{firstOfPair, secondOfPair} {
		withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
			f.produce(0, numbered(0, 12)...)
			var j journal
			f.work(1, j.handler(slow, func() error {
				assert.EqualValues(f, 2, f.status().Leased)
				time.Sleep(26 * time.Millisecond)
				s := f.status()
				assert.Equal(f, []int64{1, int64(slow)}, []int64{s.Leased, s.Acked})
				return nil
			}))

			require.EqualValues(f, 12, f.drained().Acked)
			require.True(f, slices.IsSorted(j.offsets), "one worker keeps the order of a partition")
			require.Equal(f, slices.Repeat([]int{1}, 12), j.attempts)
		})
	}
}

func TestAFailureCostsTheOtherJobOfThePairNothing(t *testing.T) {
	for _, failing := range []stele.Offset{firstOfPair, secondOfPair} {
		withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
			f.produce(0, numbered(0, 12)...)
			var j journal
			f.work(1, j.handler(failing, func() error { return errors.New("failure") }))

			require.EqualValues(f, 12, f.drained().Acked)
			require.True(f, slices.IsSorted(j.offsets[:12]))
			require.Equal(f, append(slices.Repeat([]int{1}, 12), 2), j.attempts)
		})
	}
}

func TestStoppingReturnsTheJobAhead(t *testing.T) {
	stops := map[string]func(cancel func(), client *fixture){
		"the context ends": func(cancel func(), _ *fixture) { cancel() },
		"the node closes":  func(_ func(), client *fixture) { go client.node.Close(client.ctx) },
	}
	for name, stop := range stops {
		for _, last := range []stele.Offset{firstOfPair, secondOfPair} {
			t.Run(name, func(t *testing.T) {
				withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, c *topictest.Cluster) {
					f.produce(0, numbered(0, 12)...)
					client, _ := f.onClient(c)
					ctx, cancel := context.WithCancel(f.ctx)
					defer cancel()

					var j journal
					_ = client.q.Work(ctx, queue.WorkConfig{}, j.handler(last, func() error {
						stop(cancel, client)
						time.Sleep(time.Millisecond)
						return nil
					}))
					require.EqualValues(f, last+1, j.len())
					require.EqualValues(f, last+1, f.status().Acked)
					f.requireUnused(12 - j.len())
				})
			})
		}
	}
}

func TestNoJobAheadStartsOncePauseHasReturned(t *testing.T) {
	for partition := range uint32(2) { // only the second learns of the pause from another
		for _, takes := range []time.Duration{20 * time.Millisecond, time.Minute} {
			withNode(t, stele.TopicConfig{Partitions: 2}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
				f.produce(partition, numbered(0, 12)...)
				running := make(chan struct{})
				var j journal
				f.work(1, j.handler(firstOfPair, func() error {
					close(running)
					time.Sleep(takes)
					return nil
				}))

				<-running
				began := time.Now()
				require.NoError(f, f.q.Pause(f.ctx))
				require.Equal(f, min(takes, 100*time.Millisecond), time.Since(began))

				started := j.len()
				time.Sleep(2 * time.Minute)
				require.Equal(f, started, j.len())
			})
		}
	}
}

// revocations are the calls that take a job away from its worker.
var revocations = map[string]func(f *fixture, partition uint32, job stele.Offset) error{
	"cancel": func(f *fixture, p uint32, job stele.Offset) error { return errOf(f.q.Cancel(f.ctx, p, job)) },
	"replay": func(f *fixture, _ uint32, _ stele.Offset) error { return f.q.Replay(f.ctx, stele.FromEnd()) },
	"delete": func(f *fixture, _ uint32, _ stele.Offset) error { return f.node.DeleteQueue(f.ctx, "tasks", "q") },
}

// workUpTo starts a worker on a backlog, and returns when it begins a job, which takes 20 ms.
func (f *fixture) workUpTo(partition uint32, job stele.Offset) *journal {
	f.produce(partition, numbered(0, 12)...)
	running := make(chan struct{})
	j := new(journal)
	f.work(1, j.handler(job, func() error {
		close(running)
		time.Sleep(20 * time.Millisecond)
		return nil
	}))

	<-running
	return j
}

func TestNoJobAheadStartsOnceItsRevocationHasReturned(t *testing.T) {
	for name, revoke := range revocations {
		for partition := range uint32(2) { // only the second learns of a change of the queue from another
			t.Run(fmt.Sprint(name, partition), func(t *testing.T) {
				withNode(t, stele.TopicConfig{Partitions: 2}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
					j := f.workUpTo(partition, firstOfPair)
					began := time.Now()
					require.NoError(f, revoke(f, partition, secondOfPair))
					require.LessOrEqual(f, time.Since(began), 100*time.Millisecond)

					started := j.len()
					time.Sleep(time.Minute)
					require.Equal(f, started, j.len())
				})
			})
		}
	}
}

func TestOnlyTheRevocationOfAJobAheadWaits(t *testing.T) {
	for name, revoke := range revocations {
		withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
			f.workUpTo(0, firstOfPair-1)
			began := time.Now()
			require.NoError(f, revoke(f, 0, firstOfPair-1))
			require.Zero(f, time.Since(began), "%s of a single job", name)
		})
	}

	withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
		f.workUpTo(0, firstOfPair)
		began := time.Now()
		f.ok(f.q.Cancel(f.ctx, 0, secondOfPair+1))
		f.ok(f.node.CreateQueue(f.ctx, "tasks", "other", stele.QueueConfig{}))
		require.NoError(f, f.node.DeleteQueue(f.ctx, "tasks", "other"))
		require.Zero(f, time.Since(began), "changes beside a pair")
	})
}

func TestALoopOfCancelsOvertakesBusyWorkers(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
		const jobs, jobTime = 600, 5 * time.Millisecond
		f.produce(0, numbered(0, jobs)...)

		var ran atomic.Int32
		defer f.working(f.q, queue.WorkConfig{Workers: 1}, func(context.Context, stele.QueueMessage) error {
			ran.Add(1)
			time.Sleep(jobTime)
			return nil
		})()
		time.Sleep(200 * time.Millisecond)

		before := ran.Load()
		for offset := range stele.Offset(jobs) {
			f.ok(f.q.Cancel(f.ctx, 0, offset))
		}

		// The loop waits once for a pair, for 100 ms, in which the worker runs 20 jobs.
		require.LessOrEqual(f, ran.Load()-before, int32(2*20))
	})
}

func TestAJobAheadThatArrivesAfterPauseDoesNotStart(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, c *topictest.Cluster) {
		f.produce(0, numbered(0, 12)...)
		client, tap := f.onClient(c)
		held := make(chan func())
		var j journal
		client.work(1, j.handler(firstOfPair-1, func() error {
			held <- tap.hold()
			return nil
		}))

		release := <-held
		time.Sleep(roundTrip)
		require.EqualValues(f, 2, f.status().Leased)
		require.NoError(f, f.q.Pause(f.ctx))
		release()

		time.Sleep(time.Second)
		require.Equal(f, firstOfPair+1, j.len(), "only the job for the idle worker starts")
		require.Zero(f, f.status().Leased)
	})
}

func TestPairsKeepTheLimitOfWorkersAndLoseNoJob(t *testing.T) {
	withNode(t, stele.TopicConfig{Partitions: 2}, stele.QueueConfig{RetryDelay: time.Millisecond}, func(f *fixture, c *topictest.Cluster) {
		const workers, jobs = 8, 500
		f.produce(0, numbered(0, jobs)...)
		f.produce(1, numbered(0, jobs)...)
		client, _ := f.onClient(c)

		var running, calls atomic.Int32
		defer client.working(client.q, queue.WorkConfig{Workers: workers}, func(_ context.Context, m stele.QueueMessage) error {
			assert.LessOrEqual(f, running.Add(1), int32(workers))
			defer running.Add(-1)
			calls.Add(1)

			time.Sleep(time.Duration(m.Offset%3) * time.Millisecond)
			if m.Offset%50 == 0 && m.Attempt == 1 {
				return errors.New("failure")
			}
			return nil
		})()

		// A job that was lost on the way to a worker would wait for the end of its lease.
		began := time.Now()
		require.EqualValues(f, 2*jobs, f.drained().Acked)
		require.Less(f, time.Since(began), 10*time.Second)
		require.EqualValues(f, 2*(jobs+jobs/50), calls.Load())
	})
}

func TestABurstOfLongJobsIsSharedAfterShortOnes(t *testing.T) {
	withCrowd(t, 2, func(c *crowd) {
		c.timeToStart(numbered(0, 100)...)
		time.Sleep(50 * time.Millisecond)
		require.Less(c, c.timeToStart(feature.Words("1s 1s")...), 2*roundTrip)
	})
}
