package kv

import (
	"context"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/invalid"
)

// The context of a transaction's function carries the transaction, so that a helper which knows only the store cannot
// read or write past it. A read reports joined as false if there is no such transaction, or if it has ended.
// Its caller then reads the store as usual.

// A storeID is the same for all handles of a store, on any node or client.
type storeID struct {
	cluster stele.ClusterID
	topic   string
}

// A txScope is the value of txScopeKey: the transactions whose functions enclose a context, from the innermost.
type txScope struct {
	tx    *Tx
	outer *txScope
}

type txScopeKey struct{}

// Outside returns a context with which no call joins the transactions that ctx carries; see [Store.Transact]. Its
// reads are not checked at the commit, and do not count towards the transaction's limits. Its writes are committed at
// once, and again each time that the function runs. It has the deadline and the other values of ctx.
func Outside(ctx context.Context) context.Context {
	if scopeOf(ctx) == nil {
		return ctx
	}
	return context.WithValue(ctx, txScopeKey{}, (*txScope)(nil))
}

func scopeOf(ctx context.Context) *txScope {
	if ctx == nil {
		return nil // the call reports it
	}
	scope, _ := ctx.Value(txScopeKey{}).(*txScope)
	return scope
}

// carriedBy returns the context for the transaction's function.
func (tx *Tx) carriedBy(ctx context.Context) context.Context {
	return context.WithValue(ctx, txScopeKey{}, &txScope{tx, scopeOf(ctx)})
}

// enclosing returns the transaction of s that ctx carries, or nil. It may have ended.
func (s *Store) enclosing(ctx context.Context) *Tx {
	for scope := scopeOf(ctx); scope != nil; scope = scope.outer {
		if scope.tx.store.id == s.id {
			return scope.tx
		}
	}
	return nil
}

func (s *Store) joinGet(ctx context.Context, key string) (_ Entry, joined bool, _ error) {
	tx := s.enclosing(ctx)
	if tx == nil {
		return Entry{}, false, nil
	}

	e, err := tx.Get(ctx, key)
	return e, err != stele.ErrTxDone, err
}

func (s *Store) joinGetMany(ctx context.Context, keys []string) (_ []Entry, revision Revision, joined bool, _ error) {
	tx := s.enclosing(ctx)
	if tx == nil {
		return nil, 0, false, nil
	}

	entries, err := tx.GetMany(ctx, keys...)
	if err == nil {
		err = tx.locked(func() error {
			revision = tx.reads.revision
			return nil
		})
	}
	entries, err = orNone(entries, err)
	return entries, revision, err != stele.ErrTxDone, err
}

// refuseInTx returns an error for a write with the context of a running transaction, and makes that fail too. The
// write would be repeated with the function, survive its failure, or conflict with the transaction for ever.
func (s *Store) refuseInTx(ctx context.Context) error {
	tx := s.enclosing(ctx)
	if tx == nil {
		return nil
	}

	err := tx.fail(invalid.Field("a write to a store", "within a transaction of that store",
		"an op for Tx.Add, or kv.Outside(ctx) for a write that is committed in each run of the function"))
	if err == stele.ErrTxDone {
		return nil
	}
	return err
}
