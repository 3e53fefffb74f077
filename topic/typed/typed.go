// Package typed gives a Go type to a topic with its queues and consumers, and to a key-value store.
//
// Declare the topic once, and use it to write and to handle values:
//
//	var orders = typed.JSON("orders", func(o Order) string { return o.ID })
//
//	orders.Produce(ctx, producer, order)
//	shipping.Run(ctx, orders.Worker(ship))
//
// [Topic.WithHeader] takes a header from each value, such as a queue's tenant. [Topic.HandleJob] and
// [Topic.HandleRecord] also show a handler the offset, the headers and a job's attempt. [JSONStore] gives
// a type to the values of a store.
//
// The methods whose names end in "In" work in a store's transaction, so one commit can hold several types:
//
//	store.Transact(ctx, func(ctx context.Context, tx *kv.Tx) error {
//		return errors.Join(byID.PutIn(tx, order.ID, order), emails.ProduceIn(tx, confirmation))
//	})
//
// [Topic.StoreWorker] and [Topic.StoreConsumer] run such a transaction exactly once for each job or record.
//
// Records and entries hold only the encoded value with its key and headers, so other programs can read
// and write them. A value that cannot be decoded is never skipped: it is a [DecodeError]. Errors of
// encoding and decoding wrap their cause, but their text does not quote the value.
package typed

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/headers"
)

// A Topic describes a topic whose records hold values of type T. It does no I/O of its own, and is
// safe for concurrent use if its functions are. For an encoding other than JSON, set the fields.
type Topic[T any] struct {
	// Name is the topic's name.
	Name string
	// Key returns a value's key, which selects its partition. If it is nil or returns "", the
	// record has no key.
	Key func(T) string
	// Headers, if not nil, returns the headers of a value's record. See [Topic.WithHeader].
	Headers func(T) []stele.Header
	// Marshal and Unmarshal convert between a value and a record's Value. Both are required.
	Marshal   func(T) ([]byte, error)
	Unmarshal func([]byte, *T) error
}

// JSON returns a Topic that uses package encoding/json. key may be nil.
func JSON[T any](name string, key func(T) string) Topic[T] {
	return Topic[T]{Name: name, Key: key, Marshal: marshalJSON[T], Unmarshal: unmarshalJSON[T]}
}

// WithHeader returns a copy of t whose records also have a header with the given name, such as that of
// QueueConfig.TenantHeader. If value is nil or returns "", the record does not get the header.
func (t Topic[T]) WithHeader(name string, value func(T) string) Topic[T] {
	if value == nil {
		return t
	}

	others := t
	t.Headers = func(v T) []stele.Header {
		if text := value(v); text != "" {
			return headers.Set(others.headersOf(v), stele.Header{Key: name, Value: []byte(text)})
		}
		return others.headersOf(v)
	}
	return t
}

func (t Topic[T]) headersOf(v T) []stele.Header {
	if t.Headers == nil {
		return nil
	}
	return t.Headers(v)
}

func marshalJSON[T any](v T) ([]byte, error)    { return json.Marshal(v) }
func unmarshalJSON[T any](b []byte, v *T) error { return json.Unmarshal(b, v) }

// Record returns the record for v, to add headers or for calls such as Node.Accept. The outcome of
// an error is Refused.
func (t Topic[T]) Record(v T) (r stele.Record, err error) {
	r, err = t.borrowedRecord(v)

	// Marshal and Headers may reuse their buffers for the next value.
	r.Value = bytes.Clone(r.Value)
	r.Headers = slices.Clone(r.Headers)
	for i, h := range r.Headers {
		r.Headers[i].Value = bytes.Clone(h.Value)
	}
	return r, err
}

// borrowedRecord is like Record, but its value and headers are valid only until the next value is encoded.
func (t Topic[T]) borrowedRecord(v T) (r stele.Record, err error) {
	if t.Marshal == nil {
		return r, nilFunc("Topic.Marshal")
	}
	if r.Value, err = t.Marshal(v); err != nil {
		return r, encodeError[T](t.Name, err)
	}
	if t.Key != nil {
		if key := t.Key(v); key != "" {
			r.Key = []byte(key)
		}
	}
	r.Headers = t.headersOf(v)
	return r, nil
}

// Decode returns the value that r holds, or a *[DecodeError]. The outcome of an error is Refused.
func (t Topic[T]) Decode(r stele.Record) (v T, err error) {
	if t.Unmarshal == nil {
		return v, nilFunc("Topic.Unmarshal")
	}
	if err := t.Unmarshal(r.Value, &v); err != nil {
		return v, decodeError[T]("a record", t.Name, err)
	}
	return v, nil
}

func (t Topic[T]) records(values []T) (records []stele.Record, err error) {
	records = make([]stele.Record, len(values))
	for i := 0; i < len(values) && err == nil; i++ {
		if i < len(values)-1 {
			records[i], err = t.Record(values[i])
		} else {
			records[i], err = t.borrowedRecord(values[i]) // a call with one value needs no copy
		}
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

// ProduceOnce writes v unless the topic has had the message ID within its DeduplicationWindow, as
// [stele.Producer.ProduceOnce] does. It then returns the first record's position, and duplicate is
// true. Either record is durable on a quorum. Values with one ID must have the same key.
func (t Topic[T]) ProduceOnce(ctx context.Context, p *stele.Producer, id string, v T) (at stele.Position, duplicate bool, err error) {
	r, err := t.Record(v)
	if err != nil {
		return stele.Position{Offset: stele.NoOffset}, false, err
	}
	return p.ProduceOnce(ctx, t.Name, id, r)
}

// Add adds values to a transaction of topics, as [stele.Tx.Produce] does. For that of a store, see [Topic.ProduceIn].
func (t Topic[T]) Add(ctx context.Context, tx *stele.Tx, values ...T) error {
	records, err := t.records(values)
	if err != nil {
		return err
	}
	return tx.Produce(ctx, t.Name, records...)
}

// Worker returns a handler for a queue on the topic. A job that cannot be decoded fails like any
// other: it is retried, since a newer build may have written it, and then becomes a dead letter.
func (t Topic[T]) Worker(handle func(context.Context, T) error) func(context.Context, stele.QueueMessage) error {
	return t.HandleJob(func(ctx context.Context, v T, _ stele.QueueMessage) error { return handle(ctx, v) })
}

// HandleJob is like [Topic.Worker], but handle also gets the job, with its Attempt, Partition, Offset,
// Key and Headers.
func (t Topic[T]) HandleJob(handle func(context.Context, T, stele.QueueMessage) error) func(context.Context, stele.QueueMessage) error {
	return func(ctx context.Context, job stele.QueueMessage) error {
		v, err := t.Decode(job.Record)
		if err != nil {
			return err
		}
		return handle(ctx, v, job)
	}
}

// Consumer returns a handler for a consumer of the topic. A record that cannot be decoded is an
// error of the handler. So is a tombstone, in JSON: call Decode from your own handler to see those.
func (t Topic[T]) Consumer(handle func(context.Context, T) error) func(context.Context, stele.ConsumerRecord) error {
	return t.HandleRecord(func(ctx context.Context, v T, _ stele.ConsumerRecord) error { return handle(ctx, v) })
}

// HandleRecord is like [Topic.Consumer], but handle also gets the record, with its Partition, Offset,
// Key, Headers and AppendTime.
func (t Topic[T]) HandleRecord(
	handle func(context.Context, T, stele.ConsumerRecord) error,
) func(context.Context, stele.ConsumerRecord) error {
	return func(ctx context.Context, r stele.ConsumerRecord) error {
		v, err := t.Decode(r.Record)
		if err != nil {
			return err
		}
		return handle(ctx, v, r)
	}
}
