package valkeyrie

import (
	"context"
	"errors"
	"iter"

	"github.com/kvtools/valkeyrie/store"

	"github.com/stelelog/stele/topic/kv"
)

// Watch sends a key's value, and then each new one. A deletion is a pair with a nil value.
// The channel is closed when ctx ends, the store is closed or the receiver is too far behind.
func (s *Store) Watch(ctx context.Context, key string, _ *store.ReadOptions) (<-chan *store.KVPair, error) {
	// Read the revision first: if the key is absent, a watch from there cannot miss its creation.
	revision, err := s.keys.Revision(ctx)
	if err != nil {
		return nil, err
	}
	first, err := s.keys.Get(ctx, key)
	if err != nil && !errors.Is(err, kv.ErrNotFound) {
		return nil, err
	}

	return stream(ctx, s, func(ctx context.Context) iter.Seq[*store.KVPair] {
		return func(yield func(*store.KVPair) bool) {
			if first.Revision != 0 && !yield(pairOf(first)) {
				return
			}
			for change, err := range s.keys.WatchKey(ctx, key, max(revision, first.Revision)) {
				if err != nil || !yield(pairOf(change.Events[len(change.Events)-1].Entry)) {
					return
				}
			}
		}
	}), nil
}

// WatchTree is like Watch, but sends all keys in a directory. It may combine changes.
func (s *Store) WatchTree(ctx context.Context, directory string, _ *store.ReadOptions) (<-chan []*store.KVPair, error) {
	prefix := prefixOf(directory)
	pairs, revision, err := s.list(ctx, prefix)
	if err != nil {
		return nil, err
	}

	return stream(ctx, s, func(ctx context.Context) iter.Seq[[]*store.KVPair] {
		return func(yield func([]*store.KVPair) bool) {
			for err == nil && yield(pairs) {
				for range s.keys.Watch(ctx, prefix, revision) {
					break // after a change or an error, list again
				}
				pairs, revision, err = s.list(ctx, prefix)
			}
		}
	}), nil
}

// stream sends values on a channel until they or ctx end, or s is closed.
func stream[T any](ctx context.Context, s *Store, values func(context.Context) iter.Seq[T]) <-chan T {
	out := make(chan T)
	go func() {
		defer close(out)
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(s.lifetime, cancel)()

		for v := range values(ctx) {
			select {
			case out <- v:
			case <-ctx.Done():
				return
			}
		}
	}()
	return out
}
