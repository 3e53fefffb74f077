package typed_test

// The manual quotes this file, and cluster_test.go runs it.

import (
	"context"
	"errors"
	"fmt"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/typed"
)

type Order struct{ ID, Customer string }

var orders = typed.JSON("orders", func(o Order) string { return o.Customer })

// place writes an order once, however often it is called within the topic's DeduplicationWindow.
func place(ctx context.Context, producer *stele.Producer, o Order) error {
	_, _, err := orders.ProduceOnce(ctx, producer, o.ID, o)
	return err
}

func ship(ctx context.Context, q *stele.Queue, send func(note string) error) error {
	return q.Run(ctx, orders.HandleJob(func(ctx context.Context, o Order, job stele.QueueMessage) error {
		return send(fmt.Sprintf("order %s at offset %d, attempt %d", o.ID, job.Offset, job.Attempt))
	}))
}

type Total struct{ Orders int64 }

// count returns a handler for Consumer.Run that counts each customer's orders exactly once.
func count(store *kv.Store) func(context.Context, stele.ConsumerRecord) error {
	totals := typed.JSONStore[Total](store)
	return orders.StoreConsumer(store, func(ctx context.Context, tx *kv.Tx, o Order) error {
		old, err := totals.GetIn(ctx, tx, "total/"+o.Customer)
		if err != nil && !errors.Is(err, kv.ErrNotFound) {
			return err
		}
		return totals.PutIn(tx, "total/"+o.Customer, Total{Orders: old.Value.Orders + 1})
	})
}

type Limits struct{ Uploads int }

func double(ctx context.Context, store *kv.Store, tenant string) error {
	limits := typed.JSONStore[Limits](store)
	e, err := limits.Get(ctx, tenant)
	if err != nil {
		return err
	}
	e.Value.Uploads *= 2
	_, err = limits.Update(ctx, tenant, e.Value, e.Revision) // kv.ErrConflict if another writer was faster
	return err
}
