package kv_test

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/deliver/ident"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/group"
	"github.com/stelelog/stele/topic/kv"
)

// charge is a handler that counts each job under its value.
func (s *service) charge() func(context.Context, stele.QueueMessage) error {
	return s.store.Worker(func(ctx context.Context, tx *kv.Tx, job stele.QueueMessage) error {
		add(ctx, tx, "n/"+string(job.Value), 1)
		time.Sleep(time.Millisecond) // so that attempts overlap
		return nil
	})
}

func (s *service) queue(name string) *stele.Queue {
	q, err := s.Current().EnsureQueue(s.Ctx, "jobs", name, stele.QueueConfig{DeadLetter: "events"})
	s.NoError(err)
	return q
}

func (s *service) take(q *stele.Queue) stele.QueueMessage {
	jobs, err := q.Receive(s.Ctx, 1)
	s.NoError(err)
	return jobs[0]
}

// redrive makes a job a dead letter, and returns it as it is delivered after a redrive.
func (s *service) redrive(q *stele.Queue, job stele.QueueMessage) stele.QueueMessage {
	s.NoError(q.Reject(s.Ctx, job))
	s.Until("the letter is redriven", func() bool {
		n, err := q.Redrive(s.Ctx)
		return err == nil && n == 1
	})
	return s.take(q)
}

func TestAJobChangesStateOnce(t *testing.T) {
	runService(t, 1, func(s *service) {
		q := s.queue("billing")
		handle := s.charge()
		s.store.commit(produce("jobs", "a"), produce("jobs", "a"))

		// Two attempts overlap, and both succeed.
		job := s.take(q)
		var attempts sync.WaitGroup
		for range 2 {
			attempts.Go(func() { assert.NoError(s.TB, handle(s.Ctx, job)) })
		}
		attempts.Wait()
		s.Equal([]string{"n/a=1"}, s.store.all("n/"))

		// An equal record with the same timestamp is another job, and so is the same record in another queue.
		twin := s.take(q)
		s.NoError(errors.Join(handle(s.Ctx, twin), q.Ack(s.Ctx, twin)))
		s.NoError(handle(s.Ctx, s.take(s.queue("audit"))))
		s.Equal([]string{"n/a=3"}, s.store.all("n/"))

		// The first worker has crashed before its acknowledgement.
		again := s.take(q)
		s.Equal(2, again.Attempt)
		s.NoError(handle(s.Ctx, again))
		s.Equal([]string{"n/a=3"}, s.store.all("n/"))
	})
}

func TestARedrivenJobKeepsItsIdentity(t *testing.T) {
	runService(t, 1, func(s *service) {
		q := s.queue("billing")
		handle := s.charge()
		s.Write("jobs", 0, stele.Record{Value: []byte("done"), Headers: []stele.Header{{Key: "own"}}})

		job := s.take(q)
		for range 2 {
			s.NoError(handle(s.Ctx, job))
			job = s.redrive(q, job)
			s.Equal([]stele.Header{{Key: "own"}}, job.Headers)
		}
		s.NoError(errors.Join(handle(s.Ctx, job), q.Ack(s.Ctx, job)))
		s.Equal([]string{"n/done=1"}, s.store.all("n/"))

		// A copy that a program writes is a new job, even with all headers of the letter.
		s.Write("jobs", 0, s.Read("events")[1].Record)
		job = s.take(q)
		s.NoError(errors.Join(handle(s.Ctx, job), q.Ack(s.Ctx, job)))
		s.Equal([]string{"n/done=2"}, s.store.all("n/"))

		// A job that had failed is still to be done.
		s.Write("jobs", 0, feature.Words("failed")...)
		job = s.take(q)
		errDown := errors.New("down")
		s.Equal(errDown, s.store.Worker(func(_ context.Context, tx *kv.Tx, _ stele.QueueMessage) error {
			tx.Add(kv.Put("n/never", nil))
			return errDown
		})(s.Ctx, job))

		s.NoError(handle(s.Ctx, s.redrive(q, job)))
		s.Equal([]string{"n/done=2", "n/failed=1"}, s.store.all("n/"))
	})
}

func TestTheExpiringKeysOfHandledRecordsNeverChange(t *testing.T) {
	runService(t, 1, func(s *service) {
		var r stele.ConsumerRecord
		group.Internals(&r).Source = &ident.Source{Reader: ident.NewReader(ident.Group, "", [16]byte{}, "events"), Partition: ext.Partition{Index: 10}}
		group.Internals(&r).After.Offset = 256
		r.Record = stele.Record{Key: []byte("k"), Value: []byte("v"), Timestamp: time.UnixMilli(7)}
		handle := s.store.Consumer(func(_ context.Context, tx *kv.Tx, _ stele.ConsumerRecord) error {
			tx.Add(kv.Delete("a"))
			return nil
		})

		s.NoError(handle(s.Ctx, r))
		s.Equal([]string{"_stele/handled/Zmi1X8zrN0-3/a/0000000000ff/QaoD05IJHJY6="}, s.store.all("_stele/handled/"))
	}, atVersion12)
}

func TestAnOffsetThatIsUsedAgainIsAnotherJob(t *testing.T) {
	runService(t, 1, func(s *service) {
		var empty bytes.Buffer
		s.OK(backup.Write(s.Ctx, s.Current(), &empty, backup.Config{Topics: []string{"jobs"}}))

		for range 2 {
			s.store.commit(produce("jobs", "a"))
			s.NoError(s.charge()(s.Ctx, s.take(s.queue("billing"))))

			s.NoError(s.Current().DeleteTopic(s.Ctx, "jobs"))
			s.OK(backup.Restore(s.Ctx, s.Current(), backup.RestoreConfig{}, bytes.NewReader(empty.Bytes())))
		}
		s.Equal([]string{"n/a=2"}, s.store.all("n/"))
	})
}

func TestARecordOfAGroupChangesStateOnceAndLeavesNoKeyAtVersion12(t *testing.T) {
	runService(t, 1, func(s *service) {
		store := open(s.store.t, s.Current(), kv.Config{HandledTTL: time.Minute})
		handle := store.Consumer(func(ctx context.Context, tx *kv.Tx, _ stele.ConsumerRecord) error {
			add(ctx, tx, "n", 1)
			return nil
		})
		s.Write("events", 0, stele.Record{Value: []byte("a"), Timestamp: time.UnixMilli(7)})

		// No consumer commits its offset.
		for _, group := range []string{"totals", "totals", "audit"} {
			c, err := s.Current().NewConsumer(s.Ctx, stele.ConsumerConfig{Group: group, Topics: []string{"events"}})
			s.NoError(err)
			records, err := c.Poll(s.Ctx)
			s.NoError(err)
			s.NoError(errors.Join(handle(s.Ctx, records[0]), c.Close(s.Ctx)))
		}
		s.Len(store.all("_stele/"), 2)
		s.Equal([]string{"n=2"}, store.all(""))
		expect(store.t, pull(store.t, store.Watch(s.Ctx, "", 0)), "n=1", "n=2")

		time.Sleep(time.Minute + time.Second)
		s.Empty(store.all("_stele/"))
	}, atVersion12)
}

func TestEachLetterIsAJobOfItsOwnForAQueueOfTheSameName(t *testing.T) {
	runService(t, 1, func(s *service) {
		q := s.queue("billing")
		s.Write("jobs", 0, feature.Words("a")...)
		job := s.take(q)
		for range 3 {
			job = s.redrive(q, job)
		}

		letters, err := s.Current().EnsureQueue(s.Ctx, "events", "billing", stele.QueueConfig{})
		s.NoError(err)
		for range 3 {
			s.NoError(s.charge()(s.Ctx, s.take(letters)))
		}
		s.Equal([]string{"n/a=3"}, s.store.all("n/"))
	})
}
