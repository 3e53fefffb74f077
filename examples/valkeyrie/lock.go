package valkeyrie

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/kvtools/valkeyrie/store"

	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
)

// A lock is the lease with the name of a key. Its holder writes its value to the key.
type lock struct {
	store *Store
	key   string
	opts  store.LockOptions

	mu     sync.Mutex
	unlock func(context.Context) error // nil unless it is held
}

// NewLock returns a lock that is not held. Its TTL is 10 s by default.
func (s *Store) NewLock(_ context.Context, key string, opts *store.LockOptions) (store.Locker, error) {
	l := &lock{store: s, key: key, opts: *cmp.Or(opts, new(store.LockOptions))}
	l.opts.TTL = cmp.Or(l.opts.TTL, 10*time.Second)
	return l, nil
}

// Lock waits for the lock, and returns a channel that is closed before another can get it.
func (l *lock) Lock(ctx context.Context) (<-chan struct{}, error) {
	held, err := l.store.leases.Acquire(ctx, l.key, lease.Options{TTL: l.opts.TTL})
	if err != nil {
		return nil, err
	}

	put := kv.Put(l.key, l.opts.Value)
	ttl := time.Duration(0)
	if l.opts.DeleteOnUnlock {
		ttl = l.opts.TTL // so that the value goes if this process dies
	}
	revision, err := l.store.keys.Commit(ctx, put.WithTTL(ttl))
	if err != nil {
		return nil, errors.Join(err, held.Release(ctx))
	}

	holding, end := context.WithCancel(held.Context())
	done := make(chan error, 1)
	go func() {
		select {
		case <-l.opts.RenewLock:
		case <-l.store.lifetime.Done():
		case <-holding.Done():
		}
		end()
	}()
	go func() { done <- l.hold(holding, held, put, revision) }()

	l.mu.Lock()
	defer l.mu.Unlock()
	l.unlock = func(ctx context.Context) error {
		end()
		select {
		case err := <-done:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return holding.Done(), nil
}

// hold waits until holding ends, and then releases the lease. With DeleteOnUnlock, it keeps the
// value alive until then and deletes it.
func (l *lock) hold(holding context.Context, held *lease.Lease, put kv.Op, revision kv.Revision) (err error) {
	if l.opts.DeleteOnUnlock {
		revision = l.store.keepAlive(holding, put, l.opts.TTL, revision)
	}
	<-holding.Done()

	ctx, cancel := context.WithTimeout(context.Background(), l.opts.TTL)
	defer cancel()
	if l.opts.DeleteOnUnlock {
		if err = l.store.keys.DeleteIf(ctx, l.key, revision); errors.Is(err, kv.ErrConflict) {
			err = nil // the value is no longer this holder's
		}
	}
	return errors.Join(err, held.Release(ctx))
}

// Unlock releases the lock, if it is held.
func (l *lock) Unlock(ctx context.Context) error {
	l.mu.Lock()
	unlock := l.unlock
	l.unlock = nil
	l.mu.Unlock()

	if unlock == nil {
		return nil
	}
	return unlock(ctx)
}
