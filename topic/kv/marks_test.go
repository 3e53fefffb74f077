package kv_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/queue"
)

const moreThanAMonth = 31 * 24 * time.Hour

// poll returns the next n records of a topic for a group, without committing them.
func (s *service) poll(group, topic string, n int) (records []stele.ConsumerRecord) {
	c, err := s.Current().NewConsumer(s.Ctx, stele.ConsumerConfig{Group: group, Topics: []string{topic}})
	s.NoError(err)
	for len(records) < n {
		some, err := c.Poll(s.Ctx)
		s.NoError(err)
		records = append(records, some...)
	}
	s.NoError(c.Close(s.Ctx))
	return records
}

// background runs f until the result is called, which returns f's error unless that is the cancellation.
func (s *service) background(f func(context.Context) error) (stop func() error) {
	ctx, cancel := context.WithCancel(context.Background())
	result := make(chan error, 1)
	go func() { result <- f(ctx) }()
	return func() error {
		cancel()
		if err := <-result; !errors.Is(err, context.Canceled) {
			return err
		}
		return nil
	}
}

func (s *service) consume(cfg stele.ConsumerConfig, handle func(context.Context, stele.ConsumerRecord) error) (stop func() error) {
	c, err := s.Current().NewConsumer(s.Ctx, cfg)
	s.NoError(err)
	return s.background(func(ctx context.Context) error {
		defer c.Close(context.WithoutCancel(ctx))
		return c.Run(ctx, handle)
	})
}

// stayOff restarts the only node after a time, and opens the store again.
func (s *service) stayOff(d time.Duration) {
	s.Stop(0)
	time.Sleep(d)
	s.Restart(0)
	s.Allow(10 * time.Minute)
	s.store = s.openOn(s.Current())
	time.Sleep(time.Minute) // for whatever has expired to be removed
}

// chargeAll handles the jobs that a queue has.
func (s *service) chargeAll(q *stele.Queue) {
	for handle := s.charge(); ; {
		status, err := q.Status(s.Ctx)
		s.NoError(err)
		if status.Depth == 0 {
			return
		}

		job := s.take(q)
		s.NoError(errors.Join(handle(s.Ctx, job), q.Ack(s.Ctx, job)))
	}
}

func (s *service) redriveAll(q *stele.Queue, letters int) {
	n, err := q.Redrive(s.Ctx)
	s.NoError(err)
	s.Equal(letters, n)
}

func (s *service) saveJobs() []byte {
	var file bytes.Buffer
	s.OK(backup.Write(s.Ctx, s.Current(), &file, backup.Config{Topics: []string{"jobs"}}))
	return file.Bytes()
}

func TestADeclinedWithdrawalStaysDeclined(t *testing.T) {
	for _, version := range []uint64{12, 0} {
		runService(t, 1, func(s *service) {
			s.Write("events", 0, feature.Words("-100 100")...)
			handle := s.store.Consumer(func(ctx context.Context, tx *kv.Tx, r stele.ConsumerRecord) error {
				if amount, _ := strconv.Atoi(string(r.Value)); number(ctx, tx, "balance")+amount >= 0 {
					add(ctx, tx, "balance", amount)
				}
				return nil
			})

			// The consumer crashes before it commits its offset.
			for range 2 {
				for _, r := range s.poll("ledger", "events", 2) {
					s.NoError(handle(s.Ctx, r))
				}
				s.Equal([]string{"balance=100"}, s.store.all(""))
			}
		}, func(c *stele.Config) { c.MaxVersion = version })
	}
}

func TestMarksOutlastAnOldBackupAndAReplay(t *testing.T) {
	runService(t, 1, func(s *service) {
		q := s.queue("billing")
		s.Write("jobs", 0, feature.Words("a b")...)
		s.NoError(s.charge()(s.Ctx, s.take(q)))
		file := save(s.Fixture)

		s.stayOff(moreThanAMonth)
		for _, topic := range []string{"jobs", "events", s.store.Topic()} {
			s.NoError(s.Current().DeleteTopic(s.Ctx, topic))
		}
		s.OK(backup.Restore(s.Ctx, s.Current(), backup.RestoreConfig{}, bytes.NewReader(file)))
		s.stayOff(time.Second)
		s.chargeAll(s.queue("billing"))
		s.Equal([]string{"n/a=1", "n/b=1"}, s.store.all(""))

		s.stayOff(moreThanAMonth)
		q = s.queue("billing")
		s.NoError(q.Replay(s.Ctx, stele.FromStart()))
		s.chargeAll(q)
		s.Equal([]string{"n/a=1", "n/b=1"}, s.store.all(""))
	})
}

// Each job has the same timestamp and is appended at the same time of day, so only the eras can tell them apart.
func TestANewJobIsNeverSkippedAndAnOldOneNeverRepeated(t *testing.T) {
	runService(t, 1, func(s *service) {
		began := time.Now()
		write := func(words string) {
			s.SetClock(0, -time.Since(began))
			for _, r := range feature.Words(words) {
				r.Timestamp = began
				s.Write("jobs", 0, r)
			}
		}
		expect := func(want string) {
			q := s.queue("billing")
			s.NoError(q.Replay(s.Ctx, stele.FromStart()))
			s.chargeAll(q)
			s.Equal(want, strings.ReplaceAll(strings.Join(s.store.all("n/"), " "), "n/", ""))
		}

		write("a")
		one := s.saveJobs()
		write("x")
		expect("a=1 x=1")
		write("late")
		three := s.saveJobs()

		// An equal record takes the offset of x, and another that of the job that has not run.
		replace(s.Fixture, "jobs", one)
		write("x y")
		expect("a=1 x=2 y=1")
		restoredOnce := s.saveJobs()

		replace(s.Fixture, "jobs", three)
		expect("a=1 late=1 x=2 y=1")

		// A backup of a restored topic has two eras, and one of its own restore has three.
		replace(s.Fixture, "jobs", restoredOnce)
		write("z")
		expect("a=1 late=1 x=2 y=1 z=1")
		replace(s.Fixture, "jobs", s.saveJobs())
		write("z")
		expect("a=1 late=1 x=2 y=1 z=2")
	})
}

func TestTheLetterOfALostJobIsNotTheJobThatHasItsOffset(t *testing.T) {
	runService(t, 1, func(s *service) {
		q := s.queue("billing")
		empty := s.saveJobs()
		s.Write("jobs", 0, feature.Words("lost")...)
		s.NoError(q.Reject(s.Ctx, s.take(q)))
		s.Until("the letter arrives", func() bool { return s.Text("events") == "lost" })

		replace(s.Fixture, "jobs", empty)
		q = s.queue("billing")
		s.Write("jobs", 0, feature.Words("new")...)
		s.chargeAll(q)
		s.redriveAll(q, 1)
		s.chargeAll(q)
		s.Equal([]string{"n/lost=1", "n/new=1"}, s.store.all(""))
	})
}

func TestAPostponedJobKeepsItsMarkThroughARestore(t *testing.T) {
	runService(t, 1, func(s *service) {
		q, err := s.Current().EnsureQueue(s.Ctx, "jobs", "billing", stele.QueueConfig{DeleteFinished: true})
		s.NoError(err)
		s.Write("jobs", 0, feature.Words("a finished")...)
		job := s.take(q)
		s.NoError(errors.Join(s.charge()(s.Ctx, job), q.Snooze(s.Ctx, 2*time.Hour, job), q.Ack(s.Ctx, s.take(q))))

		s.Allow(10 * time.Minute)
		s.Until("the job has left the log", func() bool { return s.Text("jobs") == "" })
		replace(s.Fixture, "jobs", s.saveJobs())
		s.stayOff(2 * time.Hour)
		s.NoError(s.charge()(s.Ctx, s.take(s.queue("billing"))))
		s.Equal([]string{"n/a=1"}, s.store.all(""))
	})
}

func TestMarksTakeUnderTwoBytesAJob(t *testing.T) {
	longtest.SkipSlow(t)
	runService(t, 1, func(s *service) {
		const jobs = 500
		s.Write("events", 0, make([]stele.Record, jobs)...)
		handle := s.store.Consumer(func(_ context.Context, tx *kv.Tx, _ stele.ConsumerRecord) error {
			tx.Add(kv.Put("last", nil))
			return nil
		})
		for _, r := range s.poll("totals", "events", jobs) {
			s.NoError(handle(s.Ctx, r))
		}

		marks := s.store.all("_stele/")
		s.NotEmpty(marks)
		s.Less(len(strings.Join(marks, "")), 2*jobs)
	})
}

func TestASecondWorkerIsRefused(t *testing.T) {
	runService(t, 1, func(s *service) {
		q := s.queue("billing")
		s.Write("jobs", 0, feature.Words("a")...)
		first, second := s.charge(), s.charge()

		for range 2 { // also when the job comes again, and the first finds it done
			job := s.take(q)
			s.NoError(errors.Join(first(s.Ctx, job), first(s.Ctx, job)))
			s.ErrorContains(second(s.Ctx, job), "Store.Once")
			s.NoError(q.Nack(s.Ctx, 0, job))
		}

		// Another store has marks of its own.
		other, err := kv.Open(s.Ctx, s.Current(), "other", kv.Config{})
		s.NoError(err)
		job, ran := s.take(q), false
		s.NoError(first(s.Ctx, job))
		s.NoError(other.Worker(func(context.Context, *kv.Tx, stele.QueueMessage) error { ran = true; return nil })(s.Ctx, job))
		s.True(ran)
	})
}

func TestASecondConsumerIsRefusedButARetryIsNot(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.Write("events", 0, feature.Words("a")...)
		count := func(ctx context.Context, tx *kv.Tx, _ stele.ConsumerRecord) error { add(ctx, tx, "n", 1); return nil }

		results := make(chan error, 4)
		attempts := 0
		cfg := stele.ConsumerConfig{Group: "g", Topics: []string{"events"}, RetryDelay: time.Second}
		stop := s.consume(cfg, func(ctx context.Context, r stele.ConsumerRecord) error {
			results <- s.store.Consumer(count)(ctx, r)
			results <- s.store.Consumer(count)(ctx, r)
			if attempts++; attempts == 1 {
				return errors.New("down")
			}
			return nil
		})
		defer stop()

		for range 2 {
			s.NoError(<-results)
			s.ErrorContains(<-results, "Store.Once")
		}
		s.Equal([]string{"n=1"}, s.store.all(""))
	})
}

func TestAMessageThatNoQueueDeliveredIsRefused(t *testing.T) {
	runService(t, 1, func(s *service) {
		err := s.charge()(s.Ctx, stele.QueueMessage{Record: stele.Record{Value: []byte("a")}})
		s.ErrorAs(err, new(*stele.InvalidError))
		s.ErrorContains(err, "topictest.Job")
		s.Empty(s.store.all(""))
	})
}

func TestAWorkerThatGivesItsJobBackRunsAgain(t *testing.T) {
	type giveBack func(s *service, q *stele.Queue, job stele.QueueMessage) error
	for name, call := range map[string]giveBack{
		"Snooze": func(s *service, q *stele.Queue, job stele.QueueMessage) error {
			return q.Snooze(s.Ctx, time.Second, job)
		},
		"Nack": func(s *service, q *stele.Queue, job stele.QueueMessage) error { return q.Nack(s.Ctx, 0, job) },
		"NackReceipts": func(s *service, q *stele.Queue, job stele.QueueMessage) error {
			return q.NackReceipts(s.Ctx, 0, job.Receipt)
		},
		"Reject": func(s *service, q *stele.Queue, job stele.QueueMessage) error { return q.Reject(s.Ctx, job) },
	} {
		for _, version := range []uint64{12, 0} {
			t.Run(fmt.Sprint(name, version), func(t *testing.T) {
				runService(t, 1, func(s *service) {
					q := s.queue("billing")
					s.Write("jobs", 0, feature.Words("a")...)
					handle := s.store.Worker(func(ctx context.Context, tx *kv.Tx, job stele.QueueMessage) error {
						if add(ctx, tx, "runs", 1); number(ctx, tx, "runs") == 1 {
							return call(s, q, job)
						}
						return q.Extend(s.Ctx, time.Minute, job) // this keeps the job
					})

					s.NoError(handle(s.Ctx, s.take(q)))
					if name == "Reject" {
						s.Until("the letter arrives", func() bool { return s.Text("events") == "a" })
						s.redriveAll(q, 1)
					}
					job := s.take(q)
					s.NoError(errors.Join(handle(s.Ctx, job), handle(s.Ctx, job)))
					s.Equal([]string{"runs=2"}, s.store.all(""))
				}, func(c *stele.Config) { c.MaxVersion = version })
			})
		}
	}
}

func TestAVerdictThatDropsOpsIsWarnedOf(t *testing.T) {
	for _, c := range []struct {
		verdict error
		ops     []kv.Op
		warns   bool
	}{
		{queue.Snooze(time.Second), []kv.Op{kv.Put("progress", nil)}, true},
		{queue.Permanent(errors.New("declined")), []kv.Op{kv.Put("declined", nil)}, true},
		{queue.Snooze(time.Second), nil, false},
		{errors.New("down"), []kv.Op{kv.Put("progress", nil)}, false},
	} {
		core, logs := observer.New(zap.WarnLevel)
		runService(t, 1, func(s *service) {
			s.Write("jobs", 0, feature.Words("a")...)
			handle := s.store.Worker(func(_ context.Context, tx *kv.Tx, _ stele.QueueMessage) error {
				tx.Add(c.ops...)
				return c.verdict
			})
			s.Equal(c.verdict, handle(s.Ctx, s.take(s.queue("billing"))))
			s.Empty(s.store.all(""))
			s.Equal(c.warns, logs.FilterMessageSnippet("Store.Once").Len() == 1, c.verdict)
		}, func(c *stele.Config) { c.Logger = zap.New(core) })
	}
}

func TestJobsWaitForTheClusterVersionOfTheirHandler(t *testing.T) {
	longtest.SkipSlow(t)
	var pinned atomic.Uint64
	pinned.Store(11)

	runService(t, 1, func(s *service) {
		s.Allow(time.Hour)
		s.Create("failed", stele.TopicConfig{})
		s.Write("jobs", 0, feature.Words("a")...)
		s.Write("events", 0, feature.Words("a")...)

		start := func() (stops []func() error) {
			q, err := s.Current().EnsureQueue(s.Ctx, "jobs", "q", stele.QueueConfig{MaxAttempts: 2, DeadLetter: "failed"})
			s.NoError(err)
			stops = append(stops, s.background(func(ctx context.Context) error { return q.Run(ctx, s.charge()) }))

			for _, cfg := range []stele.ConsumerConfig{
				{Group: "plain"},
				{Group: "lettering", MaxAttempts: 2, DeadLetter: "failed", ProcessTimeout: 5 * time.Second},
			} {
				cfg.Topics = []string{"events"}
				stops = append(stops, s.consume(cfg, s.store.Consumer(func(ctx context.Context, tx *kv.Tx, _ stele.ConsumerRecord) error {
					add(ctx, tx, "n/"+cfg.Group, 1)
					return nil
				})))
			}
			return stops
		}

		stops := start()
		time.Sleep(3 * time.Minute)
		s.Empty(s.Text("failed"))
		problems, err := s.Current().Problems(s.Ctx)
		s.NoError(err)
		s.Equal(3, strings.Count(fmt.Sprintf("%#v", problems), `"handler_needs_upgrade"`), "%+v", problems)
		s.NotContains(fmt.Sprintf("%#v", problems), "record_failing", "its advice is to skip the record")
		for _, stop := range stops {
			s.NoError(stop())
		}

		pinned.Store(0)
		s.stayOff(time.Second)
		for _, stop := range start() {
			defer stop()
		}
		s.Until("all are handled", func() bool { return len(s.store.all("n/")) == 3 })
		require.Equal(s.TB, []string{"n/a=1", "n/lettering=1", "n/plain=1"}, s.store.all("n/"))
	}, func(c *stele.Config) { c.MaxVersion = pinned.Load() })
}
