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
	charges = typed.JSON[Charge]("charges", nil)
	charged = typed.JSON("events", func(c Charge) string { return c.Account })
)

func runCharges(ctx context.Context, store *kv.Store, q *stele.Queue) error {
	owed := typed.JSONStore[int64](store)
	return q.Run(ctx, charges.StoreWorker(store, func(ctx context.Context, tx *kv.Tx, c Charge) error {
		old, err := owed.GetIn(ctx, tx, "owed/"+c.Account)
		if err != nil && !errors.Is(err, kv.ErrNotFound) {
			return err
		}
		return errors.Join(owed.PutIn(tx, "owed/"+c.Account, old.Value+c.Cents), charged.ProduceIn(tx, c))
	}))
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

func edit(ctx context.Context, store *kv.Store, page string, text []byte) (kv.Revision, error) {
	reindex := schedule.Item{ID: "reindex/" + page, Topic: "reindex", After: 10 * time.Second, Record: stele.Record{Key: []byte(page)}}
	return store.Commit(ctx, kv.Put("page/"+page, text), kv.Schedule(reindex))
}
