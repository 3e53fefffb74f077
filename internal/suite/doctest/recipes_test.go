//go:build integration

package doctest

// The manual quotes this file, and recipes_run_test.go runs it.

import (
	"bytes"
	"context"
	"errors"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/typed"
)

func placeOrder(ctx context.Context, store *kv.Store, id string, order []byte) error {
	_, err := store.Commit(ctx,
		kv.Put("order/"+id, order).If(0),
		kv.Produce("events", stele.Record{Key: []byte(id), Value: order}),
	)
	if errors.Is(err, kv.ErrExists) {
		return nil // an earlier call has placed it
	}
	return err
}

type Charge struct {
	Account string
	Cents   int64
}

var (
	charges  = typed.JSON[Charge]("charges", nil)
	declined = typed.JSON("declined", func(c Charge) string { return c.Account })
)

type Provider interface {
	Send(ctx context.Context, invoice []byte) (receipt []byte, err error)
}

func sendInvoice(ctx context.Context, store *kv.Store, provider Provider, job stele.QueueMessage) error {
	if done, err := store.Handled(ctx, job, "record"); done || err != nil {
		return err
	}

	receipt, err := provider.Send(ctx, job.Value) // repeats only after a failure
	if err != nil {
		return err
	}

	return store.Once(ctx, job, "record", func(ctx context.Context, tx *kv.Tx) error {
		return tx.Add(kv.Put("receipt/"+string(job.Key), receipt), kv.Add("sent", 1))
	})
}

func runCharges(ctx context.Context, store *kv.Store, q *stele.Queue) error {
	return q.Run(ctx, charges.HandleJob(func(ctx context.Context, c Charge, job stele.QueueMessage) error {
		err := store.Once(ctx, job, "book", func(ctx context.Context, tx *kv.Tx) error {
			return tx.Add(kv.Add("balance/"+c.Account, -c.Cents).AtLeast(0))
		})
		if !errors.Is(err, kv.ErrBelowBound) {
			return err
		}

		return store.Once(ctx, job, "book", func(ctx context.Context, tx *kv.Tx) error {
			return declined.ProduceIn(tx, c)
		})
	}))
}

func sumCharges(ctx context.Context, store *kv.Store, consumer *stele.Consumer) error {
	for {
		records, err := consumer.Poll(ctx)
		if err != nil {
			return err
		}

		err = charges.OnceEach(ctx, store, records, "sum", func(ctx context.Context, tx *kv.Tx, c Charge) error {
			return tx.Add(kv.Add("total/"+c.Account, c.Cents))
		})
		if err != nil {
			return err // another Poll would pass over the rest
		}
		if err := consumer.Commit(ctx); err != nil && !errors.Is(err, stele.ErrRevoked) {
			return err
		}
	}
}

func startTrial(ctx context.Context, store *kv.Store, user string) (kv.Revision, error) {
	end := schedule.Item{ID: "trial/" + user, Topic: "trials", After: 14 * 24 * time.Hour, Record: stele.Record{Key: []byte(user)}}
	return store.Commit(ctx, kv.Put("plan/"+user, []byte("trial")).If(0), kv.Schedule(end))
}

func subscribe(ctx context.Context, store *kv.Store, user string) (kv.Revision, error) {
	return store.Commit(ctx, kv.Put("plan/"+user, []byte("paid")), kv.Unschedule("trial/"+user))
}

// endTrial is the function of a Store.Worker, for a queue on the topic "trials".
func endTrial(ctx context.Context, tx *kv.Tx, job stele.QueueMessage) error {
	plan, err := tx.Get(ctx, "plan/"+string(job.Key))
	if errors.Is(err, kv.ErrNotFound) {
		return nil // the user was deleted meanwhile
	}
	if err == nil && string(plan.Value) == "trial" {
		tx.Add(kv.Put(plan.Key, []byte("expired")))
	}
	return err
}

func setEmail(ctx context.Context, store *kv.Store, user, email string) (kv.Revision, error) {
	return store.Transact(ctx, func(ctx context.Context, tx *kv.Tx) error {
		switch old, err := tx.Get(ctx, "email/"+user); {
		case errors.Is(err, kv.ErrNotFound):
		case err != nil || string(old.Value) == email:
			return err
		default:
			tx.Add(kv.Delete("by-email/" + string(old.Value)))
		}
		tx.Add(kv.Put("email/"+user, []byte(email)), kv.Put("by-email/"+email, []byte(user)).If(0))
		return nil
	})
}

// convert is the function of a Store.Worker. The job's key is an ID that the caller has chosen.
func convert(_ context.Context, tx *kv.Tx, job stele.QueueMessage) error {
	tx.Add(kv.Put("result/"+string(job.Key), bytes.ToUpper(job.Value)).WithTTL(24 * time.Hour))
	return nil
}

func awaitResult(ctx context.Context, store *kv.Store, id string) ([]byte, error) {
	for change, err := range store.Follow(ctx, "result/"+id) {
		if err != nil {
			return nil, err
		}
		for _, e := range change.Events {
			if e.Key == "result/"+id && !e.Deleted {
				return e.Value, nil
			}
		}
	}
	return nil, ctx.Err()
}

func requestExport(ctx context.Context, store *kv.Store, user string) (kv.Revision, error) {
	return store.Commit(ctx,
		kv.Put("exporting/"+user, nil).If(0).WithTTL(24*time.Hour),
		kv.Produce("exports", stele.Record{Key: []byte(user)}),
	)
}

func exportFailed(ctx context.Context, store *kv.Store, exports *stele.Queue, letter stele.QueueMessage) error {
	if err := exports.DiscardLetter(ctx, letter.Offset); errors.As(err, new(*stele.InvalidError)) {
		return nil // an operator has redriven it, so the job runs again
	} else if err != nil {
		return err
	}
	return store.Once(ctx, letter, "failed", func(ctx context.Context, tx *kv.Tx) error {
		return tx.Add(kv.Delete("exporting/" + string(letter.Key)))
	})
}

func edit(ctx context.Context, store *kv.Store, page string, text []byte) (kv.Revision, error) {
	reindex := schedule.Item{ID: "reindex/" + page, Topic: "reindex", After: 10 * time.Second, Record: stele.Record{Key: []byte(page)}}
	return store.Commit(ctx, kv.Put("page/"+page, text), kv.Schedule(reindex))
}
