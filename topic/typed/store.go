package typed

import (
	"cmp"
	"context"
	"iter"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
)

// A Store gives the values of a key-value store the type T. Its methods have the guarantees, limits
// and errors of their namesakes in [kv.Store]: a write that returns nil is durable on a quorum. A
// value that cannot be encoded is refused, and nothing is written. If a field is nil, they return a
// *stele.InvalidError.
//
// A Store is safe for concurrent use if its functions are. Stores of several types can share a
// kv.Store, each with keys of its own. With the context of a transaction's function, Get, List and All
// join the transaction, and writes are refused; see [kv.Store.Transact].
type Store[T any] struct {
	// KV holds the encoded values. Use it to delete keys, to run transactions, to commit the result
	// of [Store.Op], and to read or watch entries for [Store.Decode].
	KV *kv.Store
	// Marshal and Unmarshal convert between a value and an entry's Value.
	Marshal   func(T) ([]byte, error)
	Unmarshal func([]byte, *T) error

	keepsMembers bool // see members.go
}

// JSONStore returns a Store that uses package encoding/json. It does no I/O.
//
// If T is a struct without JSON methods of its own, or a pointer to one, [Store.Modify] and a [Store.PutIn] after a read
// keep the stored object's top-level members that match no field of T. So an old build does not erase the fields of
// a new one. [Store.Put] and [Store.Update] replace the whole value.
func JSONStore[T any](store *kv.Store) Store[T] {
	return Store[T]{KV: store, Marshal: marshalJSON[T], Unmarshal: unmarshalJSON[T], keepsMembers: isPlainStruct[T]()}
}

// An Entry is a [kv.Entry] with its value decoded.
type Entry[T any] struct {
	Key      string
	Value    T
	Revision kv.Revision // 0 if the key is absent
	Expires  time.Time   // zero without a TTL
}

func (s Store[T]) check() error {
	switch {
	case s.KV == nil:
		return &stele.InvalidError{Field: "Store.KV", Value: "nil", Allowed: "a store from kv.Open"}
	case s.Marshal == nil:
		return nilFunc("Store.Marshal")
	case s.Unmarshal == nil:
		return nilFunc("Store.Unmarshal")
	}
	return nil
}

// Op returns the [kv.Put] that sets a key to v, for [Store.Modify] and [kv.Store.Commit]. Add a
// condition or a TTL with its methods. The outcome of an error is Refused, and a commit of the Op
// that comes with it returns that error. In a transaction that has read the key, it keeps the members that
// [JSONStore] describes.
func (s Store[T]) Op(key string, v T) (kv.Op, error) {
	value, err := s.encode(v)
	if err != nil {
		return failed(err)
	}

	put := kv.Put(key, value)
	if s.keepsMembers {
		put = kv.Internals().Merging(put, s.keepUnknownMembers)
	}
	return put, nil
}

func (s Store[T]) encode(v T) ([]byte, error) {
	if err := s.check(); err != nil {
		return nil, err
	}
	value, err := s.Marshal(v)
	if err != nil {
		return nil, encodeError[T](s.KV.Topic(), err)
	}
	return value, nil
}

// Decode decodes an entry, such as one from GetMany, Watch or Follow. The entry of an absent
// or deleted key gets the zero T. With a *[DecodeError], the result lacks only its Value, so the
// caller can repair or delete the key at that revision.
func (s Store[T]) Decode(e kv.Entry) (Entry[T], error) {
	if err := s.check(); err != nil {
		return Entry[T]{}, err
	}
	entry := Entry[T]{Key: e.Key, Revision: e.Revision, Expires: e.Expires}
	if e.Value == nil { // a key that exists has a non-nil value, even if it is empty
		return entry, nil
	}
	var v T
	if err := s.Unmarshal(e.Value, &v); err != nil {
		return entry, decodeError[T]("an entry", s.KV.Topic(), err)
	}
	entry.Value = v
	return entry, nil
}

// Get returns a key's entry as [Store.Decode] does. If there is none, it returns the zero Entry and
// [kv.ErrNotFound].
func (s Store[T]) Get(ctx context.Context, key string) (Entry[T], error) {
	if err := s.check(); err != nil {
		return Entry[T]{}, err
	}
	e, err := s.KV.Get(ctx, key)
	if err != nil {
		return Entry[T]{}, err
	}
	return s.Decode(e)
}

// decodeAll decodes entries. It returns the first error with all of them.
func (s Store[T]) decodeAll(encoded []kv.Entry) (entries []Entry[T], first error) {
	for _, e := range encoded {
		entry, err := s.Decode(e)
		entries = append(entries, entry)
		first = cmp.Or(first, err)
	}
	return entries, first
}

// A Page is a [kv.Page] with its values decoded.
type Page[T any] struct {
	Entries  []Entry[T]
	Next     string // ListConfig.After for the next page, or empty if this is the last
	Revision kv.Revision
}

// List returns a page of the keys that begin with prefix, as [kv.Store.List] does. If entries cannot be
// decoded, it returns the first *[DecodeError] with the whole page, in which those lack their Value.
func (s Store[T]) List(ctx context.Context, prefix string, cfg kv.ListConfig) (Page[T], error) {
	if err := s.check(); err != nil {
		return Page[T]{}, err
	}
	return s.decodePage(s.KV.List(ctx, prefix, cfg))
}

// decodePage decodes the results of a listing.
func (s Store[T]) decodePage(encoded kv.Page, err error) (Page[T], error) {
	if err != nil {
		return Page[T]{}, err
	}

	entries, err := s.decodeAll(encoded.Entries)
	return Page[T]{Entries: entries, Next: encoded.Next, Revision: encoded.Revision}, err
}

// All iterates over the keys that begin with prefix, as [kv.Store.All] does. An entry that cannot be
// decoded is yielded with a *[DecodeError], and the loop may go on. Any other error is the last.
func (s Store[T]) All(ctx context.Context, prefix string) iter.Seq2[Entry[T], error] {
	return func(yield func(Entry[T], error) bool) {
		if err := s.check(); err != nil {
			yield(Entry[T]{}, err)
			return
		}
		for e, err := range s.KV.All(ctx, prefix) {
			if err != nil {
				yield(Entry[T]{}, err)
				return
			}
			if !yield(s.Decode(e)) {
				return
			}
		}
	}
}

// Put sets a key's value, removes any TTL, and returns the key's new revision.
func (s Store[T]) Put(ctx context.Context, key string, v T) (kv.Revision, error) {
	value, err := s.encode(v)
	if err != nil {
		return 0, err
	}
	return s.KV.Put(ctx, key, value)
}

// Update is like Put, but fails with a *[kv.ConflictError] unless the key has the given revision, or
// is absent if that is 0.
func (s Store[T]) Update(ctx context.Context, key string, v T, revision kv.Revision) (kv.Revision, error) {
	value, err := s.encode(v)
	if err != nil {
		return 0, err
	}
	return s.KV.Update(ctx, key, value, revision)
}

// Modify reads a key and commits the Op that f returns for it, as [kv.Store.Modify] does: the result
// of [Store.Op], a [kv.Delete], or a [kv.Check] to change nothing. After a conflict it calls f again,
// so f should have no other effects.
//
// The entry of an absent key has revision 0 and the zero T. If the value cannot be decoded, Modify
// returns a *[DecodeError] without calling f, and changes nothing.
func (s Store[T]) Modify(ctx context.Context, key string, f func(Entry[T]) (kv.Op, error)) (kv.Revision, error) {
	if err := s.check(); err != nil {
		return 0, err
	}
	if f == nil {
		return 0, nilFunc("f")
	}
	return s.KV.Modify(ctx, key, func(e kv.Entry) (kv.Op, error) {
		entry, err := s.Decode(e)
		if err != nil {
			return kv.Op{}, err
		}
		return f(entry)
	})
}
