package txn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/trace"
	"github.com/stelelog/stele/internal/feature/deliver/outbox"
	"github.com/stelelog/stele/internal/feature/group"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
	"github.com/stelelog/stele/internal/feature/txn/txnstate"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// A Tx implements stele.Tx, which documents it and its methods.
type Tx struct {
	t       *Transactor
	input   input
	output  *outbox.Buffer // nil once the transaction has ended
	attempt *attempt       // nil unless a commit is in progress or decided
	failure error          // why it was aborted

	metFullBacklog atomic.Bool // a coordinator had no room for its output; set only by a pool
}

// An attempt is one commit request, repeated until the coordinator decides it.
type attempt struct {
	targets []ext.Partition
	done    chan struct{}
	// abandoned ends if Abort is called before Commit has returned the result.
	abandoned context.Context
	abandon   context.CancelFunc

	member

	// Valid once done is closed.
	result
	shared *sharedWait // not nil if a pool has committed it, perhaps with other transactions

	// Only the transaction's caller uses these.
	awaited   bool // Commit has waited for the delivery
	delivered bool // all records are known to be in their partitions
}

// A result is the end of a commit request.
type result struct {
	by   *Transactor // whose session it used
	mark copystate.Mark
	took time.Duration // until the coordinator responded
	err  error
}

func (r result) mayHaveCommitted() bool {
	return r.err == nil || raftlog.OutcomeOf(r.err) == raftlog.OutcomeUnknown
}

// Produce implements stele.Tx.Produce.
func (tx *Tx) Produce(ctx context.Context, topic string, records ...topic.Record) error {
	return tx.produce(ctx, topic, nil, records)
}

// ProduceTo implements stele.Tx.ProduceTo.
func (tx *Tx) ProduceTo(ctx context.Context, topic string, partition uint32, records ...topic.Record) error {
	return tx.produce(ctx, topic, &partition, records)
}

func (tx *Tx) produce(ctx context.Context, name string, partition *uint32, records []topic.Record) error {
	if err := cmp.Or(tx.checkOpen(), tx.t.interrupted(ctx)); err != nil {
		return err
	}
	return tx.output.Add(ctx, name, partition, records)
}

func (tx *Tx) checkOpen() error {
	if tx.output == nil || tx.attempt != nil {
		return ErrDone
	}
	return nil
}

// Consumed implements stele.Tx.Consumed.
func (tx *Tx) Consumed(records ...group.Record) error {
	if err := tx.checkOpen(); err != nil {
		return err
	}
	for i := range records {
		if err := tx.input.Add(&records[i]); err != nil {
			tx.abort(err)
			return err
		}
	}
	return nil
}

// Abort implements stele.Tx.Abort.
func (tx *Tx) Abort() {
	if tx.checkOpen() == nil {
		tx.abort(ErrDone)
	} else if tx.attempt != nil {
		tx.attempt.abandon()
	}
}

func (tx *Tx) abort(cause error) {
	tx.output = nil
	tx.failure = cause
	tx.t.service.aborted.Add(1)
	tx.input.Rewind()
}

// Commit implements stele.Tx.Commit.
func (tx *Tx) Commit(ctx context.Context) error {
	if err := tx.commitDurably(ctx); err != nil {
		return err
	}

	tx.awaitDelivery(ctx)
	return nil
}

// commitDurably is Commit without the wait for the delivery.
func (tx *Tx) commitDurably(ctx context.Context) (err error) {
	if p := tx.t.service.env.Propagator; p != nil && tx.output != nil {
		var end func(error)
		ctx, end = p.Begin(ctx, trace.Operation{
			Name:      trace.OpTransaction,
			Topic:     tx.output.Topic(),
			Partition: -1,
			Bytes:     tx.output.Size(),
		})
		defer func() { end(err) }()
	}
	if output := tx.output; output != nil {
		defer func() { request.AccountCommit(tx.t.service.env.Problems, output.Topic(), err) }()
	}

	if err := tx.commitAdmitted(ctx); err != nil {
		return fmt.Errorf("txn: commit: %w", err)
	}
	return nil
}

// commitAdmitted commits once the transactor's limiter allows it.
func (tx *Tx) commitAdmitted(ctx context.Context) error {
	// A repeated call must report the outcome of the first, which Retry would deny.
	if tx.checkOpen() != nil {
		return tx.commit(ctx)
	}

	ticket, err := tx.t.limiter.Admit(ctx)
	if err != nil {
		return err
	}

	err = tx.commit(ctx)
	ticket.Done(err)
	return err
}

func (tx *Tx) commit(ctx context.Context) error {
	switch {
	case ctx == nil:
		return topic.ErrNoContext
	case tx.failure != nil:
		return tx.failure
	case tx.attempt == nil:
		if err := tx.start(ctx); err != nil {
			if raftlog.OutcomeOf(err) == raftlog.OutcomeRefused {
				tx.abort(err)
			}
			return err
		}
	}

	a := tx.attempt
	select {
	case <-a.done:
	case <-ctx.Done():
	}

	switch {
	case notify.Closed(a.done):
	case tx.t.pool != nil && tx.t.pool.withdraw(a, false):
		tx.attempt = nil
		return raftlog.Retry(fmt.Errorf("no coordinator has taken the transaction: %w", ctx.Err()))
	default:
		return raftlog.UnknownCause(ctx)
	}

	switch {
	case errors.Is(a.err, admit.ErrReplaced): // only a new transaction can succeed
		tx.output = nil
		tx.failure = raftlog.Refused(a.err)
	case !errors.Is(a.err, ErrBacklogFull):
		tx.output = nil
	case a.abandoned.Err() != nil:
		return ErrDone
	default:
		tx.attempt = nil
	}
	return a.err
}

// start begins an attempt, which outlives ctx.
func (tx *Tx) start(ctx context.Context) (err error) {
	t := tx.t
	r := txnstate.Request{Op: txnstate.OpCommit, Session: t.session, Nonce: t.nonce, Items: tx.output.Items()}
	if size := txnstate.Size(r.Items...); size > txnstate.MaxBacklog { // tens of thousands of partitions
		return &topic.TooLargeError{Record: -1, Size: size, Max: txnstate.MaxBacklog}
	}

	a := &attempt{targets: outbox.Targets(r.Items), done: make(chan struct{})}
	a.abandoned, a.abandon = context.WithCancel(context.Background())

	if t.pool != nil {
		if err := t.interrupted(ctx); err != nil {
			return err
		}
		a.items = r.Items
		tx.attempt = a
		t.pool.submit(tx, a)
		return nil
	}

	if err := t.takeTurn(ctx); err != nil {
		return err
	}
	if r.Ranges, err = tx.prepare(ctx, a.targets); err != nil {
		t.endTurn()
		return err
	}

	started := t.service.host.Go(func() {
		a.settle(t.service, tx.input, t.confirmAndDecide(r, a.targets))
		if a.err == nil {
			t.limiter.NoteAvailable()
		}
		t.endTurn()
		close(a.done)
	})
	if !started {
		t.endTurn()
		return tx.t.closed()
	}

	tx.attempt = a
	return nil
}

// prepare makes the checks that need no coordinator, and returns the consumed ranges.
func (tx *Tx) prepare(ctx context.Context, targets []ext.Partition) ([]groupstate.Range, error) {
	if err := tx.t.interrupted(ctx); err != nil {
		return nil, err
	}
	if err := tx.t.awaitReplicas(ctx, targets); err != nil {
		return nil, err
	}
	return tx.input.Ranges()
}

// confirmAndDecide commits the next transaction of t, whose turn the caller holds.
func (t *Transactor) confirmAndDecide(q txnstate.Request, targets []ext.Partition) result {
	// Output may wait for a topic whose grace period this node saw begin while the transaction was open.
	var deleted []ext.Partition
	for _, to := range targets {
		if found, _ := t.service.env.Meta.TopicByIncarnation(to.Incarnation); found.State != metastore.TopicActive {
			deleted = append(deleted, to)
		}
	}

	if err := t.service.router.Confirm(t.lifetime, targets, deleted); err != nil {
		if t.lifetime.Err() != nil {
			err = t.closed()
		}
		return result{by: t, err: err}
	}

	t.sequence++
	q.Sequence = t.sequence
	return t.decide(t.lifetime, q)
}

// decide sends a commit until it is decided or ctx ends.
func (t *Transactor) decide(ctx context.Context, q txnstate.Request) result {
	body := q.Encode() // sorts the items, as the response numbers them

	// Once the request is sent, only the coordinator's log can refuse it for certain.
	limit := t.service.env.Admit.Limit
	if err := cmp.Or(limit.CheckEntry(batch.CommandOverhead+len(body)), outbox.CheckSizes(limit, q.Items)); err != nil {
		return result{by: t, err: err}
	}

	began := time.Now()
	r, err := t.insist(ctx, body)
	switch {
	case permit.IsDenial(err) && !errors.Is(err, raftlog.ErrOutcomeUnknown): // no attempt reached the coordinator
		err = raftlog.Refused(err)
	case err != nil || r.Status == txnstate.Forgotten:
		if t.lifetime.Err() != nil {
			err = ext.Ended(t.lifetime)
		}
		err = raftlog.Unknown(cmp.Or(err, ErrFenced))
	case r.Status == txnstate.OK:
	case r.Status == txnstate.Full:
		err = t.backlogFull(r, outbox.Targets(q.Items))
	case r.Status == txnstate.Conflict:
		err = raftlog.Refused(group.ErrRevoked)
	default:
		err = raftlog.Refused(ErrFenced)
	}
	return result{t, r.Mark, time.Since(began), err}
}

// settle stores the result of an attempt, and brings the consumer in line with it.
func (a *attempt) settle(s *Service, input input, r result) {
	a.result = r
	rollBack := func() {
		s.aborted.Add(1)
		input.Rewind()
	}

	switch {
	case r.err == nil:
		s.committed.Add(1)
		input.Committed()
	case r.mayHaveCommitted():
		// Only the coordinator knows the offsets now, so the consumer must get these partitions anew.
		input.Abandon()
		input.Rewind()
	case errors.Is(r.err, ErrBacklogFull):
		// The transaction stays open for another Commit, until it is aborted.
		context.AfterFunc(a.abandoned, rollBack)
	case errors.Is(r.err, group.ErrRevoked):
		input.Abandon()
		rollBack()
	default:
		rollBack()
	}
}

// backlogFull returns ErrBacklogFull with the topic that has no room, or else with the
// first of the transaction.
func (t *Transactor) backlogFull(r txnstate.Response, targets []ext.Partition) error {
	name := func(i int) string {
		found, _ := t.service.env.Meta.TopicByIncarnation(targets[i].Incarnation) // Confirm has found it
		return found.Name
	}
	if i, ok := r.Blamed(len(targets)); ok {
		return fmt.Errorf("%w: no room for partition %d of topic %q", ErrBacklogFull, targets[i].Index, name(i))
	}
	if len(targets) > 0 {
		return fmt.Errorf("%w: the coordinator has no room for the output to topic %q", ErrBacklogFull, name(0))
	}
	return ErrBacklogFull
}

func noConsumer() error {
	return &metastore.InvalidError{
		Field:   "TransactorConfig.Consumer",
		Value:   "nil",
		Allowed: "the consumer of the records",
	}
}

// An input is a *group.Input, or noInput.
type input interface {
	Add(*group.Record) error
	Ranges() ([]groupstate.Range, error)
	Committed()
	Rewind()
	Abandon()
}

// noInput is the input of a transactor without a consumer.
type noInput struct{}

func (noInput) Add(*group.Record) error             { return noConsumer() }
func (noInput) Ranges() ([]groupstate.Range, error) { return nil, nil }
func (noInput) Committed()                          {}
func (noInput) Rewind()                             {}
func (noInput) Abandon()                            {}
