package kv

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/deliver/ident"
	"github.com/stelelog/stele/internal/feature/kv/kvstate"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/group"
)

// maxBatchRuns is how often the transaction of several records may run before they are divided.
const maxBatchRuns = 3

// errDivide ends the transaction of several records, which are then committed in smaller batches.
var errDivide = errors.New("kv: the batch must be divided")

// A Job is a [stele.QueueMessage] or a [stele.ConsumerRecord], as a queue or a consumer has delivered it. For a unit
// test, topictest.Job and topictest.ConsumerRecord make one.
type Job interface {
	// Internals is reserved for the packages of this module.
	Internals() ident.Delivery
}

// Once commits the ops of f exactly once for a job and a step. Call it inside an ordinary handler, after any call of
// another service. It runs f as [Store.Transact] does, so f may read outdated values and run again, even for a step that
// is done. It should have no other effects: return a verdict such as queue.Permanent, instead of settling the job in f.
//
// The step is a constant of up to 64 bytes that names the change, such as "charge". A handler that makes several changes
// gives each a step of its own: within one call of a handler by Run, a second Once of a step that is done returns an
// error. The empty step is that of [Store.Worker] and [Store.Consumer], so use it to convert such
// a handler.
//
// If f returns nil, the step is done, even without an op. Later calls for the job and the step then commit nothing and
// return nil, whatever f returns. That holds permanently: after a crash, an attempt that overlaps, a snooze, a redrive, a
// restore, a seek or a replay. To do a step again for all jobs, give it a new name. A result that the handler needs afterwards
// belongs in a key, because the variables that f sets may come from a run that was not committed.
//
// If f returns an error, or the store refuses an op, nothing is committed and the step is not done. So to save progress
// and then snooze, let f return nil, and let the handler return the verdict. If f itself calls Snooze, Nack or Reject for
// the job, its ops are committed but the step is not done. After the outcome Unknown, it is safe to call Once again.
//
// Each queue and group has steps of its own, but a group's dead letter shares the named steps of the record that failed.
// The steps of a job from another cluster are remembered only for Config.HandledTTL.
//
// Once needs cluster version 13. Below that, it may wait for up to 30 s, and returns a *stele.ClusterVersionError. If the
// handler returns or wraps that error, the job waits and loses no attempt.
func (s *Store) Once(ctx context.Context, job Job, step string, f func(ctx context.Context, tx *Tx) error) error {
	if f == nil {
		return invalid.Field("f", "nil", "a function")
	}

	t, err := s.taskOf(ctx, "Store.Once", job, step)
	if err != nil {
		return err
	}
	t.run = f
	t.reads = nearReads

	// After Receive, a program may be passing the message to its handler again.
	if d := job.Internals(); d.Attempt.InRun() {
		return s.alone(d, step, rand.Uint64(), func() error { return s.commitOne(ctx, t) })
	}
	return s.commitOne(ctx, t)
}

// OnceEach is like a call of [Store.Once] for each record in order, but makes as few commits as their limits allow. It is
// meant for the result of Consumer.Poll. Each call of f sees the ops of the calls before it.
//
// It stops at the first record that fails, and returns a *group.RecordError that names the record and wraps the cause. All
// records before that one are done. It is safe to call OnceEach again with the same records. Do so, or close the consumer,
// because another Poll would pass over the remaining records.
func (s *Store) OnceEach(
	ctx context.Context, records []stele.ConsumerRecord, step string, f func(ctx context.Context, tx *Tx, r stele.ConsumerRecord) error,
) error {
	if f == nil {
		return invalid.Field("f", "nil", "a function")
	}
	failed := func(r *stele.ConsumerRecord, err error) error {
		return &group.RecordError{Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, Err: err}
	}

	tasks := make([]task, len(records))
	for i := range records {
		t, err := s.taskOf(ctx, "Store.OnceEach", &records[i], step)
		if err != nil {
			return failed(&records[0], err) // none is done
		}
		t.index = i
		t.reads = nearReads
		t.run = func(ctx context.Context, tx *Tx) error { return f(ctx, tx, records[i]) }
		tasks[i] = t
	}

	if at, err := s.commitAll(ctx, tasks); err != nil {
		return failed(&records[at], err)
	}
	return nil
}

// Handled reports whether a job has done a step of [Store.Once], by a linearizable read. Ask before you call another
// service, to spare that call when the job comes again. Attempts that overlap can both get false. It needs cluster version
// 13, as Once does.
func (s *Store) Handled(ctx context.Context, job Job, step string) (bool, error) {
	t, err := s.taskOf(ctx, "Store.Handled", job, step)
	if err != nil {
		return false, err
	}
	return s.isDone(ctx, t)
}

// commitOne runs a task and commits its ops with its mark. It does not read the mark first, since few jobs come twice.
func (s *Store) commitOne(ctx context.Context, t task) error {
	refused, err := s.commitTogether(ctx, []task{t})
	if errors.Is(err, errHandled) {
		return nil
	}
	if !refused {
		return err
	}

	// The job may fail only because it has been done, as when it finds the key that it has created.
	switch done, unread := s.isDone(ctx, t); {
	case done:
		return nil
	case unread != nil:
		return fmt.Errorf("%w (the step has failed, but may have been done before: %v)", unread, err) // err may be a verdict
	}
	return err
}

// commitAll is like commitOne for each task in order. With an error, it returns the index of the first task that is not done.
func (s *Store) commitAll(ctx context.Context, tasks []task) (failed int, _ error) {
	todo, err := s.notDone(ctx, tasks)
	if err != nil {
		return 0, err
	}

	for size := len(todo); len(todo) > 0; {
		batch := todo[:min(size, len(todo))]
		if len(batch) == 1 {
			if err := s.commitOne(ctx, batch[0]); err != nil {
				return batch[0].index, err
			}
			todo = todo[1:]
			continue
		}

		switch refused, err := s.commitTogether(ctx, batch); {
		case err == nil:
			todo = todo[len(batch):]
		case errors.Is(err, errHandled): // by another consumer, which had the partition a moment ago
			if todo, err = s.notDone(ctx, todo); err != nil {
				return batch[0].index, err
			}
		case refused: // the batch is too large or contended, its tasks depend on each other, or one of them fails
			size = len(batch) / 2
		default:
			return batch[0].index, err
		}
	}
	return 0, nil
}

// commitTogether runs tasks in one transaction, which also writes their marks. refused says that the error comes from
// the tasks or their ops, and not from a store that is unavailable.
func (s *Store) commitTogether(ctx context.Context, tasks []task) (refused bool, _ error) {
	var refusal error
	runs := 0
	_, err := s.transact(ctx, tasks[0].reads, func(ctx context.Context, tx *Tx) error {
		// A batch that reads many keys could lose to other writers forever.
		if runs++; runs > maxBatchRuns && len(tasks) > 1 {
			refusal = errDivide
			return refusal
		}

		marks := make([]kvstate.Mark, 0, len(tasks))
		var earlier batchWrites
		for _, t := range tasks {
			var counts bool
			if counts, refusal = s.runTask(ctx, tx, t); refusal == nil && !earlier.add(tx) {
				refusal = errDivide
			}
			if refusal != nil {
				return refusal
			}
			if counts {
				marks = append(marks, t.mark)
			}
		}

		for _, op := range kvstate.MarkOps(marks) {
			tx.Add(Op{op: op, ttl: time.Duration(op.TTL) * time.Millisecond})
		}
		return nil
	})

	unavailable := ctx.Err() != nil || errors.Is(err, raftlog.ErrRetry)
	return err != nil && !unavailable && (refusal != nil || errors.Is(err, raftlog.ErrRefused)), err
}

// batchWrites has the keys that the earlier tasks of a batch have written. The zero value is ready.
type batchWrites struct {
	ops  int
	keys map[string]bool
}

// add takes in the ops of the latest task. It returns false if one of them has a condition on a key that an earlier task
// has written, because the store would compare that with the state before the whole batch.
func (w *batchWrites) add(tx *Tx) bool {
	ops := tx.opsFrom(w.ops)
	w.ops += len(ops)
	if slices.ContainsFunc(ops, func(o Op) bool { return o.op.Conditional && w.keys[o.op.Key] }) {
		return false
	}

	if w.keys == nil {
		w.keys = map[string]bool{}
	}
	for _, o := range ops {
		if o.op.Writes() {
			w.keys[o.op.Key] = true
		}
	}
	return true
}
