// Package typed gives a topic, and its queues and consumers, a Go type.
//
// Declare the topic once, and use it to write and to handle values:
//
//	var orders = typed.JSON("orders", func(o Order) string { return o.ID })
//
//	orders.Produce(ctx, producer, order)
//	queue.Run(ctx, orders.Worker(ship))
//
// Records hold only the encoded value and its key, so other programs can read and write them.
package typed

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/raftlog"
)

// A Topic describes a topic whose records hold values of type T. It does no I/O of its own, and is
// safe for concurrent use if its functions are. For an encoding other than JSON, set the fields.
type Topic[T any] struct {
	// Name is the topic's name.
	Name string
	// Key returns a value's key, which selects its partition. If it is nil or returns "", the
	// record has no key.
	Key func(T) string
	// Marshal and Unmarshal convert between a value and a record's Value. Both are required.
	Marshal   func(T) ([]byte, error)
	Unmarshal func([]byte, *T) error
}

// JSON returns a Topic that uses package encoding/json. key may be nil.
func JSON[T any](name string, key func(T) string) Topic[T] {
	return Topic[T]{
		Name: name, Key: key,
		Marshal:   func(v T) ([]byte, error) { return json.Marshal(v) },
		Unmarshal: func(b []byte, v *T) error { return json.Unmarshal(b, v) },
	}
}

// Record returns the record for v, for calls such as Node.Accept. The outcome of an error is
// Refused.
func (t Topic[T]) Record(v T) (r stele.Record, err error) {
	if t.Marshal == nil {
		return r, &stele.InvalidError{Field: "Topic.Marshal", Value: "nil", Allowed: "a function"}
	}
	if r.Value, err = t.Marshal(v); err != nil {
		return r, raftlog.Refused(fmt.Errorf("typed: encode a %T for topic %q: %w", v, t.Name, err))
	}
	if t.Key != nil {
		if key := t.Key(v); key != "" {
			r.Key = []byte(key)
		}
	}
	return r, nil
}

// Decode returns the value that r holds. The outcome of an error is Refused.
func (t Topic[T]) Decode(r stele.Record) (v T, err error) {
	if t.Unmarshal == nil {
		return v, &stele.InvalidError{Field: "Topic.Unmarshal", Value: "nil", Allowed: "a function"}
	}
	if err := t.Unmarshal(r.Value, &v); err != nil {
		return v, raftlog.Refused(fmt.Errorf("typed: decode a record of topic %q as %T: %w", t.Name, v, err))
	}
	return v, nil
}

func (t Topic[T]) records(values []T) (records []stele.Record, err error) {
	records = make([]stele.Record, len(values))
	for i := 0; i < len(values) && err == nil; i++ {
		records[i], err = t.Record(values[i])
	}
	return records, err
}

// Produce writes values as [stele.Producer.Produce] does. If one cannot be encoded, none is written.
func (t Topic[T]) Produce(ctx context.Context, p *stele.Producer, values ...T) ([]stele.Position, error) {
	records, err := t.records(values)
	if err != nil {
		return nil, err
	}
	return p.Produce(ctx, t.Name, records...)
}

// Add adds values to a transaction, as [stele.Tx.Produce] does.
func (t Topic[T]) Add(ctx context.Context, tx *stele.Tx, values ...T) error {
	records, err := t.records(values)
	if err != nil {
		return err
	}
	return tx.Produce(ctx, t.Name, records...)
}

// Worker returns a handler for a queue on the topic. A record that cannot be decoded fails like any
// other: it is retried, since a newer build may have written it, and then becomes a dead letter.
func (t Topic[T]) Worker(handle func(context.Context, T) error) func(context.Context, stele.QueueMessage) error {
	return func(ctx context.Context, m stele.QueueMessage) error { return t.call(ctx, m.Record, handle) }
}

// Consumer returns a handler for a consumer of the topic. A record that cannot be decoded is an
// error of the handler. So is a tombstone, in JSON: call Decode from your own handler to see those.
func (t Topic[T]) Consumer(handle func(context.Context, T) error) func(context.Context, stele.ConsumerRecord) error {
	return func(ctx context.Context, r stele.ConsumerRecord) error { return t.call(ctx, r.Record, handle) }
}

func (t Topic[T]) call(ctx context.Context, r stele.Record, handle func(context.Context, T) error) error {
	v, err := t.Decode(r)
	if err != nil {
		return err
	}
	return handle(ctx, v)
}
