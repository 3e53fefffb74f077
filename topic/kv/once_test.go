package kv_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/group"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/topictest"
)

func counting(key string) func(context.Context, *kv.Tx) error {
	return func(_ context.Context, tx *kv.Tx) error { return tx.Add(kv.Add(key, 1)) }
}

func (s *service) handled(job kv.Job, step string) bool {
	done, err := s.store.Handled(s.Ctx, job, step)
	s.NoError(err)
	return done
}

func TestEachStepOfAJobCommitsOnce(t *testing.T) {
	runService(t, 1, func(s *service) {
		q := s.queue("billing")
		s.Write("jobs", 0, feature.Words("a")...)
		job := s.take(q)
		s.NoError(s.store.Once(s.Ctx, job, "reserve", counting("reserved")))

		// The job keeps its progress through a snooze and a redrive.
		s.NoError(q.Snooze(s.Ctx, time.Second, job))
		job = s.redrive(q, s.take(q))
		s.True(s.handled(job, "reserve"))
		s.False(s.handled(job, "confirm"))

		for range 2 {
			s.NoError(s.store.Once(s.Ctx, job, "reserve", counting("reserved")))
			s.NoError(s.store.Once(s.Ctx, job, "confirm", counting("confirmed")))
		}
		s.Equal([]string{"confirmed=1", "reserved=1"}, s.store.all(""))

		// The empty step is that of Worker.
		s.NoError(s.charge()(s.Ctx, job))
		s.NoError(s.store.Once(s.Ctx, job, "", counting("n/a")))
		s.Equal([]string{"n/a=1"}, s.store.all("n/"))

		s.ErrorAs(s.store.Once(s.Ctx, job, strings.Repeat("s", 65), counting("n")), new(*stele.InvalidError))
		s.ErrorAs(s.store.Once(s.Ctx, nil, "a", counting("n")), new(*stele.InvalidError))
		s.ErrorAs(s.store.Once(s.Ctx, job, "a", nil), new(*stele.InvalidError))
	})
}

func TestAStepThatIsDoneCannotFail(t *testing.T) {
	runService(t, 1, func(s *service) {
		job := topictest.Job(stele.Record{})
		failing := []func(context.Context, *kv.Tx) error{
			func(context.Context, *kv.Tx) error { return errors.New("down") },
			func(context.Context, *kv.Tx) error { return queue.Permanent(errors.New("declined")) },
			func(_ context.Context, tx *kv.Tx) error { return tx.Add(kv.Check("n", 7)) },
			func(_ context.Context, tx *kv.Tx) error { return tx.Add(kv.Add("n", -9).AtLeast(0)) },
			func(_ context.Context, tx *kv.Tx) error { return tx.Add(produce("absent", "x")) },
		}

		for _, f := range failing {
			s.Error(s.store.Once(s.Ctx, job, "a", f))
		}
		s.NoError(s.store.Once(s.Ctx, job, "a", counting("n")))
		for _, f := range failing {
			s.NoError(s.store.Once(s.Ctx, job, "a", f))
		}

		s.NoError(s.store.Once(s.Ctx, topictest.Job(stele.Record{}), "a", counting("n")))
		s.NoError(s.store.Once(s.Ctx, topictest.ConsumerRecord(stele.Record{}), "a", counting("n")))
		s.Equal([]string{"n=3"}, s.store.all(""))
	})
}

func TestAProviderIsCalledOnceHoweverOftenItsJobConflicts(t *testing.T) {
	longtest.SkipSlow(t)
	runService(t, 3, func(s *service) {
		const jobs = 200
		q := s.queue("sends")
		s.Write("jobs", 0, make([]stele.Record, jobs)...)

		var sends, runs atomic.Int64
		defer s.background(func(ctx context.Context) error {
			return q.Work(ctx, queue.WorkConfig{Workers: 8}, func(ctx context.Context, job stele.QueueMessage) error {
				if done, err := s.store.Handled(ctx, job, "record"); done || err != nil {
					return err
				}
				sends.Add(1)
				time.Sleep(20 * time.Millisecond)

				return s.store.Once(ctx, job, "record", func(ctx context.Context, tx *kv.Tx) error {
					runs.Add(1)
					add(ctx, tx, "sent", 1)
					return nil
				})
			})
		})()

		idle := func() bool {
			status, err := q.Status(s.Ctx)
			return err == nil && status.Depth == 0
		}
		s.Until("all jobs are done", idle)
		s.NoError(q.Replay(s.Ctx, stele.FromStart()))
		s.Until("all jobs are done again", idle)

		s.Equal([]string{"sent=200"}, s.store.all(""))
		s.EqualValues(jobs, sends.Load())
		s.Greater(runs.Load(), int64(jobs), "conflicts")
	})
}

func TestAGroupsLetterSharesOnlyItsNamedSteps(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.Write("jobs", 0, feature.Words("a")...)
		audit := s.store.Consumer(func(_ context.Context, tx *kv.Tx, _ stele.ConsumerRecord) error { return tx.Add(kv.Add("seen", 1)) })

		cfg := stele.ConsumerConfig{Group: "totals", Topics: []string{"jobs"}, MaxAttempts: 1, DeadLetter: "events"}
		stop := s.consume(cfg, func(ctx context.Context, r stele.ConsumerRecord) error {
			return errors.Join(s.store.Once(ctx, r, "count", counting("counted")), audit(ctx, r), errors.New("the mail server is down"))
		})
		s.Until("the letter arrives", func() bool { return s.Text("events") == "a" })
		s.NoError(stop())

		letter := s.poll("second", "events", 1)[0]
		s.NoError(s.store.Once(s.Ctx, letter, "count", counting("counted")))
		s.NoError(s.store.Once(s.Ctx, letter, "mail", counting("mailed")))
		s.NoError(audit(s.Ctx, letter))
		s.Equal([]string{"counted=1", "mailed=1", "seen=2"}, s.store.all(""))

		// A copy that a program writes is a new record.
		s.Write("events", 0, letter.Record)
		s.False(s.handled(s.poll("second", "events", 2)[1], "count"))
	})
}

func TestABatchSkipsWhatIsDoneAndStopsAtAFailure(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.Write("events", 0, make([]stele.Record, 400)...)
		records := s.poll("a/b c", "events", 400)
		for i := 0; i < 400; i += 57 {
			s.NoError(s.store.Once(s.Ctx, records[i], "a", counting("n")))
		}

		// Five ops for each record exceed one commit.
		errDown := errors.New("down")
		failures := map[stele.Offset]error{300: errDown, 333: kv.ErrConflict}
		f := func(_ context.Context, tx *kv.Tx, r stele.ConsumerRecord) error {
			tx.Add(kv.Add("n", 1), kv.Delete("a"), kv.Delete("b"), kv.Delete("c"), kv.Delete("d"))
			if failures[r.Offset] == kv.ErrConflict {
				return tx.Add(kv.Check("absent", 1))
			}
			return failures[r.Offset]
		}

		for _, offset := range []stele.Offset{300, 333} {
			var failed *group.RecordError
			s.ErrorAs(s.store.OnceEach(s.Ctx, records, "a", f), &failed)
			s.Equal(offset, failed.Offset)
			s.ErrorIs(failed, failures[offset])
			s.True(s.handled(records[offset-1], "a"))
			s.False(s.handled(records[offset+1], "a"))
			delete(failures, offset)
		}

		s.NoError(s.store.OnceEach(s.Ctx, slices.Concat(records, records), "a", f))
		s.NoError(s.store.OnceEach(s.Ctx, nil, "a", f))
		s.Equal([]string{"n=400"}, s.store.all(""))
	})
}

func TestBatchesThatOverlapCountEachRecordOnce(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.Write("events", 0, make([]stele.Record, 100)...)
		records := s.poll("totals", "events", 100)

		var consumers sync.WaitGroup
		for from := 0; from <= 60; from += 20 {
			consumers.Go(func() {
				assert.NoError(s.TB, s.store.OnceEach(s.Ctx, records[from:from+40], "count", func(_ context.Context, tx *kv.Tx, _ stele.ConsumerRecord) error {
					time.Sleep(time.Microsecond)
					return tx.Add(kv.Add("n", 1))
				}))
			})
		}
		consumers.Wait()
		s.Equal([]string{"n=100"}, s.store.all(""))
	})
}

func TestABatchIsDividedIfItKeepsLosingToAWriter(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.Write("events", 0, make([]stele.Record, 64)...)
		defer s.background(func(ctx context.Context) error {
			for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
				_, _ = s.store.Put(ctx, "rate", nil) // only the conflict matters
			}
			return nil
		})()

		s.NoError(s.store.OnceEach(s.Ctx, s.poll("totals", "events", 64), "count", func(ctx context.Context, tx *kv.Tx, _ stele.ConsumerRecord) error {
			number(ctx, tx, "rate")
			time.Sleep(2 * time.Millisecond)
			return tx.Add(kv.Add("n", 1))
		}))
		s.Equal([]string{"n=64"}, s.store.all("n"))
	})
}

func TestAConditionInABatchSeesTheRecordsBeforeIt(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.Write("events", 0, make([]stele.Record, 4)...)
		records := s.poll("totals", "events", 4)
		voucher := s.store.put("voucher", "")

		var failed *group.RecordError
		s.ErrorAs(s.store.OnceEach(s.Ctx, records, "pay", func(_ context.Context, tx *kv.Tx, _ stele.ConsumerRecord) error {
			return tx.Add(kv.Delete("voucher").If(voucher), kv.Add("paid", 10))
		}), &failed)
		s.EqualValues(1, failed.Offset)
		s.Equal([]string{"paid=10"}, s.store.all(""))

		// Conditions on other keys leave the batch whole.
		runs := 0
		s.NoError(s.store.OnceEach(s.Ctx, records, "charge", func(_ context.Context, tx *kv.Tx, _ stele.ConsumerRecord) error {
			runs++
			return tx.Add(kv.Check("frozen", 0), kv.Add("charged", 1))
		}))
		s.Equal(len(records), runs)
	})
}

func TestAHandlerThatUsesAStepTwiceIsRefused(t *testing.T) {
	runService(t, 1, func(s *service) {
		q := s.queue("billing")
		s.Write("jobs", 0, feature.Words("a")...)

		results := make(chan error, 8)
		defer s.background(func(ctx context.Context) error {
			return q.Run(ctx, func(ctx context.Context, job stele.QueueMessage) error {
				// A call that fails has not used the step.
				err := s.store.Once(ctx, job, "credit", func(context.Context, *kv.Tx) error { return errors.New("declined") })
				if err != nil {
					err = s.store.Once(ctx, job, "credit", counting("ann"))
				}
				results <- err
				results <- s.store.Once(ctx, job, "credit", counting("bob"))
				results <- s.store.Once(ctx, job, "", counting("n/a"))
				results <- s.charge()(ctx, job)
				if job.Attempt == 1 {
					return errors.New("down")
				}
				return nil
			})
		})()

		for range 4 { // two steps in each of two attempts
			s.NoError(<-results)
			s.ErrorContains(<-results, "a step of its own")
		}
		s.Equal([]string{"ann=1", "n/a=1"}, s.store.all(""))
	})
}

func TestAStepRefusesASumThatASecondDeliveryWouldLack(t *testing.T) {
	runService(t, 1, func(s *service) {
		var invoice int64
		err := s.store.Once(s.Ctx, topictest.Job(stele.Record{}), "number", func(_ context.Context, tx *kv.Tx) error {
			return tx.Add(kv.Add("invoices", 1).Into(&invoice))
		})
		s.ErrorAs(err, new(*stele.InvalidError))
		s.Empty(s.store.all(""))
	})
}

func TestAUnitTestCanDeliverItsJobAgain(t *testing.T) {
	runService(t, 1, func(s *service) {
		job := topictest.Job(stele.Record{Value: []byte("a")})
		s.NoError(errors.Join(s.charge()(s.Ctx, job), s.charge()(s.Ctx, job)))
		s.Equal([]string{"n/a=1"}, s.store.all(""))
	})
}

// boot starts another cluster, of one node.
func (s *service) boot(disk *simfs.FS) *feature.Fixture {
	node, err := stele.Open(s.Ctx, stele.Config{Dir: "data", FS: disk, JournalBytes: 1 << 20, Logger: zap.NewNop()})
	s.NoError(err)
	s.Cleanup(node.Abort)
	s.NoError(node.WaitReady(s.Ctx))
	return feature.On(s.TB, node)
}

// withJobsOn returns s with the topics of another cluster, but the same store.
func (s *service) withJobsOn(cluster *feature.Fixture) *service {
	cluster.Create("events", stele.TopicConfig{Partitions: 1})
	cluster.Create("jobs", stele.TopicConfig{Partitions: 1})

	other := *s
	other.Fixture = cluster
	return &other
}

func TestOnlyTheJobsOfAnotherClusterAreKnownByTheirContents(t *testing.T) {
	runService(t, 1, func(s *service) {
		// Two devices are cloned from one disk, so their jobs have the same topic, era and offset.
		disk := simfs.New(1)
		first := s.boot(disk)
		first.Create("jobs", stele.TopicConfig{})
		for i, device := range []*feature.Fixture{first, s.boot(disk.Image(simfs.Kill))} {
			q, err := device.Current().EnsureQueue(s.Ctx, "jobs", "billing", stele.QueueConfig{})
			s.NoError(err)
			device.Write("jobs", 0, stele.Record{Value: []byte{'a' + byte(i)}})

			job, handle := s.take(q), s.charge()
			s.NoError(errors.Join(handle(s.Ctx, job), handle(s.Ctx, job)))
			device.Current().Abort()
		}
		s.Equal([]string{"n/a=1", "n/b=1"}, s.store.all(""))

		// A client's job is of the same cluster, so its mark stays.
		client := s.Connect()
		q, err := client.EnsureQueue(s.Ctx, "jobs", "billing", stele.QueueConfig{})
		s.NoError(err)
		s.Write("jobs", 0, feature.Words("own")...)
		s.NoError(s.charge()(s.Ctx, s.take(q)))
		s.NoError(client.Close(s.Ctx))

		s.stayOff(moreThanAMonth)
		s.Len(s.store.all("_stele/"), 1)
	})
}

func TestAJobCountsOnceWhenARestoreMovesItsTopic(t *testing.T) {
	count := func(_ context.Context, tx *kv.Tx, r stele.ConsumerRecord) error {
		return tx.Add(kv.Add("n/"+string(r.Value), 1))
	}
	handlers := map[string]func(s *service, jobs int){
		"Worker": func(s *service, _ int) {
			q := s.queue("billing")
			s.NoError(q.Replay(s.Ctx, stele.FromStart()))
			s.chargeAll(q)
		},
		"Once": func(s *service, jobs int) {
			for _, r := range s.poll("g", "jobs", jobs) {
				s.NoError(s.store.Once(s.Ctx, r, "count", func(ctx context.Context, tx *kv.Tx) error { return count(ctx, tx, r) }))
			}
		},
		"OnceEach": func(s *service, jobs int) {
			s.NoError(s.store.OnceEach(s.Ctx, s.poll("g", "jobs", jobs), "count", count))
		},
	}

	for name, handleAll := range handlers {
		for _, direction := range []string{"out", "in"} {
			t.Run(name+" "+direction, func(t *testing.T) {
				runService(t, 1, func(s *service) {
					from, to := s, s.withJobsOn(s.boot(simfs.New(1)))
					if direction == "in" {
						from, to = to, from
					}

					// The second job equals the first, but has not run.
					job := stele.Record{Value: []byte("a"), Timestamp: time.Now()}
					from.Write("jobs", 0, job)
					early := from.saveJobs()
					handleAll(from, 1)
					from.Write("jobs", 0, job)
					replace(to.Fixture, "jobs", from.saveJobs())
					handleAll(to, 2)
					s.Equal([]string{"n/a=2"}, s.store.all(""))

					// A new job gets the offset and the contents of the second.
					replace(from.Fixture, "jobs", early)
					from.Write("jobs", 0, job)
					handleAll(from, 2)
					s.Equal([]string{"n/a=3"}, s.store.all(""))
				})
			})
		}
	}
}

func TestAClonesNewJobIsNotTheOneThatWasRestoredFromItsSibling(t *testing.T) {
	runService(t, 1, func(s *service) {
		disk := simfs.New(1)
		first := s.withJobsOn(s.boot(disk))
		first.Write("jobs", 0, feature.Words("shared")...)
		replace(first.Fixture, "jobs", first.saveJobs())
		clone := *first
		clone.Fixture = s.boot(disk.Image(simfs.Kill))

		first.Write("jobs", 0, feature.Words("a")...)
		replace(s.Fixture, "jobs", first.saveJobs())
		s.chargeAll(s.queue("billing"))

		clone.Write("jobs", 0, feature.Words("b")...)
		clone.chargeAll(clone.queue("billing"))
		s.Equal([]string{"n/a=1", "n/b=1", "n/shared=1"}, s.store.all(""))
	})
}

// upgradeAfter runs before at cluster version 12, and after once the only node has restarted at the newest.
func upgradeAfter(t *testing.T, before, after func(*service)) {
	var pinned atomic.Uint64
	pinned.Store(12)
	runService(t, 1, func(s *service) {
		before(s)
		pinned.Store(0)
		s.stayOff(time.Second)
		after(s)
	}, func(c *stele.Config) { c.MaxVersion = pinned.Load() })
}

func TestExpiringKeysCountForTheEmptyStepUntilTheyExpire(t *testing.T) {
	upgradeAfter(t, func(s *service) {
		q := s.queue("billing")
		s.Write("jobs", 0, feature.Words("done failed")...)
		job := s.take(q)
		s.NoError(s.charge()(s.Ctx, job))
		s.NoError(q.Reject(s.Ctx, job, s.take(q)))
		s.Until("the letters arrive", func() bool { return s.Text("events") == "done failed" })

		s.Len(s.store.all("_stele/"), 1)
		s.ErrorAs(s.store.Once(s.Ctx, job, "a", counting("n")), new(*stele.ClusterVersionError))
	}, func(s *service) {
		// The letters name no era. Their jobs are still those that the replay delivers.
		q := s.queue("billing")
		s.redriveAll(q, 2)
		s.chargeAll(q)
		s.NoError(q.Replay(s.Ctx, stele.FromStart()))

		job := s.take(q)
		s.True(s.handled(job, ""))
		s.False(s.handled(job, "report"), "a new step runs for every job")
		s.NoError(s.store.Once(s.Ctx, job, "", counting("n/done")))
		s.NoError(q.Ack(s.Ctx, job))
		s.chargeAll(q)
		s.Equal([]string{"n/done=1", "n/failed=1"}, s.store.all(""))

		s.stayOff(moreThanAMonth)
		s.Len(s.store.all("_stele/"), 1, "only the set is left")
	})
}

// oldWorker makes the requests of Store.Worker in release 0.14.0.
func (s *service) oldWorker(id string, f func()) error {
	key := "_stele/handled/Zmi1X8zrN0-3/0/000000000000/" + id
	return errOf(s.store.Transact(s.Within(time.Minute), func(ctx context.Context, tx *kv.Tx) error {
		if _, err := tx.Get(ctx, key); err != kv.ErrNotFound {
			return err
		}
		f()
		return tx.Add(kv.Put("charged/"+id, nil), kv.Put(key, nil).WithTTL(time.Hour))
	}))
}

func TestAnOldWorkerIsRefusedOnlyAtVersion13(t *testing.T) {
	upgradeAfter(t, func(s *service) {
		s.NoError(s.oldWorker("a", func() {}))
	}, func(s *service) {
		s.ErrorContains(s.oldWorker("b", func() { s.Fail("its function has run") }), "upgrade this client")

		// One that has read its key before the version rose is refused at its commit, once a newer one may have done the job.
		s.NoError(s.store.Once(s.Ctx, topictest.Job(stele.Record{}), "", counting("n")))
		s.Error(errOf(s.store.Commit(s.Ctx, kv.Check("_stele/handled/Zmi1X8zrN0-3/0/000000000000/c", 0), kv.Put("charged/c", nil))))
		s.Equal([]string{"charged/a="}, s.store.all("charged/"))
	})
}

func TestTheMarksOfATopicGoAMonthAfterIt(t *testing.T) {
	longtest.Skip(t)
	runService(t, 1, func(s *service) {
		for _, topic := range []string{"jobs", "events", "gone"} {
			s.OK(s.Current().EnsureTopic(s.Ctx, topic, stele.TopicConfig{Partitions: 1}))
			s.Write(topic, 0, stele.Record{})
			s.NoError(s.store.Once(s.Ctx, s.poll("of-"+topic, topic, 1)[0], "a", counting("n")))
		}
		foreign := topictest.Job(stele.Record{}) // like a job of another cluster, it has no topic here
		s.NoError(s.store.Once(s.Ctx, foreign, "a", counting("n")))

		sweepAfter := func(days time.Duration) string {
			s.stayOff(days * 24 * time.Hour)
			time.Sleep(time.Hour)
			s.Allow(time.Minute)
			s.store = s.openOn(s.Current())

			var readers []string
			for _, key := range s.store.all("_stele/") {
				if fields := strings.Split(key, "/"); len(fields) > 5 {
					readers = append(readers, fields[4]+" "+strings.Split(fields[5], "-")[1])
				}
			}
			slices.Sort(readers)
			return strings.Join(slices.Compact(readers), ",")
		}

		file := s.saveJobs()
		s.NoError(errors.Join(s.Current().DeleteTopic(s.Ctx, "jobs"), s.Current().DeleteTopic(s.Ctx, "gone")))
		sweepAfter(0)
		s.Regexp("^group events,group gone,group jobs,queue", sweepAfter(29))

		s.OK(backup.Restore(s.Ctx, s.Current(), backup.RestoreConfig{}, bytes.NewReader(file)))
		s.NoError(s.store.Once(s.Ctx, foreign, "b", counting("n")))
		s.Regexp("^group events,group jobs,queue", sweepAfter(2))

		s.Equal("group events,group jobs", sweepAfter(31))
		sweepAfter(0)
		s.Len(s.store.all("_stele/"), 2, "the notes are gone too")
	})
}

func TestAWithdrawalThatItsBoundRefusesIsDeclinedOnce(t *testing.T) {
	runService(t, 1, func(s *service) {
		s.Write("events", 0, feature.Words("-100 100")...)
		book := func(r stele.ConsumerRecord) error {
			amount, _ := strconv.ParseInt(string(r.Value), 10, 64)
			err := s.store.Once(s.Ctx, r, "book", func(_ context.Context, tx *kv.Tx) error {
				return tx.Add(kv.Add("balance", amount).AtLeast(0))
			})
			if errors.Is(err, kv.ErrBelowBound) {
				return s.store.Once(s.Ctx, r, "book", counting(fmt.Sprint("declined/", int64(r.Offset))))
			}
			return err
		}

		for range 2 {
			for _, r := range s.poll("ledger", "events", 2) {
				s.NoError(book(r))
			}
			s.Equal([]string{"balance=100", "declined/0=1"}, s.store.all(""))
		}
	})
}
