package typed

import (
	"cmp"
	"context"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/headers"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

// GetIn is like [Store.Get] within a transaction of s.KV, as [kv.Tx.Get] is. The transaction of another
// store gets a *stele.InvalidError, and commits nothing.
func (s Store[T]) GetIn(ctx context.Context, tx *kv.Tx, key string) (Entry[T], error) {
	if err := s.checkTx(tx); err != nil {
		return Entry[T]{}, err
	}

	e, err := tx.Get(ctx, key)
	if err != nil {
		return Entry[T]{}, err
	}
	return s.Decode(e)
}

// GetManyIn is like [Store.GetIn] for several keys, as [kv.Tx.GetMany] is. The entry of an absent key has revision 0
// and the zero T. If entries cannot be decoded, it returns the first *[DecodeError] with all entries.
func (s Store[T]) GetManyIn(ctx context.Context, tx *kv.Tx, keys ...string) ([]Entry[T], error) {
	if err := s.checkTx(tx); err != nil {
		return nil, err
	}

	encoded, err := tx.GetMany(ctx, keys...)
	if err != nil {
		return nil, err
	}
	return s.decodeAll(encoded)
}

// ListIn is like [Store.List] within a transaction of s.KV, as [kv.Tx.List] is.
func (s Store[T]) ListIn(ctx context.Context, tx *kv.Tx, prefix string, cfg kv.ListConfig) (Page[T], error) {
	if err := s.checkTx(tx); err != nil {
		return Page[T]{}, err
	}
	return s.decodePage(tx.List(ctx, prefix, cfg))
}

// PutIn adds the result of [Store.Op] to a transaction of s.KV. After an error, the transaction
// commits nothing, even if its function ignores the error.
func (s Store[T]) PutIn(tx *kv.Tx, key string, v T) error {
	if err := s.checkTx(tx); err != nil {
		return err
	}

	op, err := s.Op(key, v)
	return add(tx, op, err)
}

// checkTx fails the transaction of another store, which would read and write that store's keys.
func (s Store[T]) checkTx(tx *kv.Tx) error {
	err := s.check()
	if err == nil && (tx == nil || !kv.Internals().Belongs(tx, s.KV)) {
		err = &stele.InvalidError{Field: "tx", Value: "not of this store", Allowed: "a transaction of Store.KV"}
	}
	if err != nil && tx != nil {
		tx.Add(kv.Internals().Failed(err))
	}
	return err
}

// Op returns the [kv.Produce] that appends v to the topic, for [kv.Store.Commit]. The outcome of an
// error is Refused, and a commit of the Op that comes with it returns that error.
func (t Topic[T]) Op(v T) (kv.Op, error) {
	r, err := t.borrowedRecord(v)
	if err != nil {
		return failed(err)
	}
	return kv.Produce(t.Name, r), nil
}

// ProduceIn adds the result of [Topic.Op] to a store's transaction. After an error, the transaction
// commits nothing, even if its function ignores the error.
func (t Topic[T]) ProduceIn(tx *kv.Tx, v T) error {
	op, err := t.Op(v)
	return add(tx, op, err)
}

// ScheduleOp is like [Topic.Op], but returns the [kv.Schedule] that appends v when an item is due. It
// sets the item's Topic, and the Key and Value of its Record. The headers of v replace the item's of the same names.
func (t Topic[T]) ScheduleOp(it schedule.Item, v T) (kv.Op, error) {
	r, err := t.borrowedRecord(v)
	if err != nil {
		return failed(err)
	}

	it.Topic = t.Name
	it.Record.Key = r.Key
	it.Record.Value = r.Value
	it.Record.Headers = headers.Set(it.Record.Headers, r.Headers...)
	return kv.Schedule(it), nil
}

// ScheduleIn is like [Topic.ProduceIn] for the result of [Topic.ScheduleOp].
func (t Topic[T]) ScheduleIn(tx *kv.Tx, it schedule.Item, v T) error {
	op, err := t.ScheduleOp(it, v)
	return add(tx, op, err)
}

// failed returns an Op that makes its whole commit fail with err, in case the caller ignores err.
func failed(err error) (kv.Op, error) { return kv.Internals().Failed(err), err }

// add adds op to tx even with an error, since op is then the result of failed.
func add(tx *kv.Tx, op kv.Op, err error) error {
	if tx == nil {
		return &stele.InvalidError{Field: "tx", Value: "nil", Allowed: "a transaction of kv.Store.Transact"}
	}

	return cmp.Or(err, tx.Add(op))
}

// StoreWorker returns a handler for a queue on the topic that commits the changes of handle exactly
// once for each job, within the limits of [kv.Store.Worker]. A job that cannot be decoded fails as in
// [Topic.Worker]. To see the job too, call [Topic.Decode] from kv.Store.Worker.
func (t Topic[T]) StoreWorker(store *kv.Store, handle func(context.Context, *kv.Tx, T) error) func(context.Context, stele.QueueMessage) error {
	if err := checkHandler(store, handle); err != nil {
		return func(context.Context, stele.QueueMessage) error { return err }
	}

	return store.Worker(func(ctx context.Context, tx *kv.Tx, job stele.QueueMessage) error {
		return t.handleIn(ctx, tx, job.Record, handle)
	})
}

// StoreConsumer is like [Topic.StoreWorker] for a consumer group, as [kv.Store.Consumer] is.
func (t Topic[T]) StoreConsumer(
	store *kv.Store, handle func(context.Context, *kv.Tx, T) error,
) func(context.Context, stele.ConsumerRecord) error {
	if err := checkHandler(store, handle); err != nil {
		return func(context.Context, stele.ConsumerRecord) error { return err }
	}

	return store.Consumer(func(ctx context.Context, tx *kv.Tx, r stele.ConsumerRecord) error {
		return t.handleIn(ctx, tx, r.Record, handle)
	})
}

// handleIn decodes r anew for each run of a transaction, because an earlier run may have changed the value.
func (t Topic[T]) handleIn(ctx context.Context, tx *kv.Tx, r stele.Record, handle func(context.Context, *kv.Tx, T) error) error {
	v, err := t.Decode(r)
	if err != nil {
		return err
	}
	return handle(ctx, tx, v)
}

func checkHandler[T any](store *kv.Store, handle func(context.Context, *kv.Tx, T) error) error {
	switch {
	case store == nil:
		return &stele.InvalidError{Field: "store", Value: "nil", Allowed: "a store from kv.Open"}
	case handle == nil:
		return nilFunc("handle")
	}
	return nil
}
