package typed

import (
	"context"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
)

// OnceEach is [kv.Store.OnceEach] for records of the topic. A record that cannot be decoded fails with a *DecodeError. For a
// single job or record, call kv.Store.Once from the function of [Topic.HandleJob] or [Topic.HandleRecord].
func (t Topic[T]) OnceEach(
	ctx context.Context, store *kv.Store, records []stele.ConsumerRecord, step string, handle func(context.Context, *kv.Tx, T) error,
) error {
	if err := checkHandler(store, handle); err != nil {
		return err
	}

	return store.OnceEach(ctx, records, step, func(ctx context.Context, tx *kv.Tx, r stele.ConsumerRecord) error {
		return t.handleIn(ctx, tx, r.Record, handle)
	})
}
