package kv

import (
	"context"
	"slices"

	"github.com/stelelog/stele/internal/feature/kv/kvstate"
)

// Get is like [Store.Get], but returns the same entry for a key each time. [Store.Transact] says how fresh that is.
//
// It sees the transaction's own ops. A value that those have written has a revision that is not 0, and that no commit
// has. After an [Add] alone, Get reads the key to compute the sum, so the commit then conflicts with other additions.
// If the Add cannot succeed, Get returns its *AddError.
func (tx *Tx) Get(ctx context.Context, key string) (Entry, error) {
	entries, err := tx.GetMany(ctx, key)
	switch {
	case err != nil:
		return Entry{}, err
	case entries[0].Revision == 0:
		return Entry{}, ErrNotFound
	}
	return entries[0], nil
}

// GetMany is like [Tx.Get] for several keys, which it reads with one request. It has the limits of [Store.GetMany].
// The entries are in the order of the keys, and that of an absent key has revision 0 and a nil value.
func (tx *Tx) GetMany(ctx context.Context, keys ...string) ([]Entry, error) {
	if err := checkKeys(keys); err != nil {
		return nil, tx.fail(err)
	}

	var missing []string
	err := tx.locked(func() error {
		missing = tx.missingLocked(keys)
		return tx.err
	})
	if err != nil {
		return nil, err
	}

	items, revision, err := tx.fetchKeys(ctx, missing)
	if err != nil {
		return nil, tx.fail(err)
	}

	entries := make([]Entry, len(keys))
	return orNone(entries, tx.locked(func() error {
		if len(items) > 0 {
			tx.reads.noteRequest(revision)
		}
		for _, it := range items {
			tx.noteReadLocked(entryOf(it))
		}
		if tx.err != nil {
			return tx.err
		}

		for i, key := range keys {
			stored, _ := tx.reads.entry(key) // a key that was not read has been replaced
			e, err := tx.viewLocked(stored)
			if err != nil {
				return err
			}
			entries[i] = e.clone()
		}
		return nil
	}))
}

func orNone(entries []Entry, err error) ([]Entry, error) {
	if err != nil {
		return nil, err
	}
	return entries, nil
}

// clone returns e with a value of its own, which is nil only if the key is absent.
func (e Entry) clone() Entry {
	if e.Revision != 0 {
		e.Value = append([]byte{}, e.Value...)
	}
	return e
}

// missingLocked returns the keys that must be requested from the store, each once. It reads those of the snapshot.
func (tx *Tx) missingLocked(keys []string) (missing []string) {
	for _, key := range keys {
		if _, wasRead := tx.reads.entry(key); wasRead || tx.hasReplacedLocked(key) {
			continue
		}

		if e, ok := tx.snapshot.keys[key]; ok {
			tx.reads.noteSnapshot(tx.snapshot)
			tx.noteReadLocked(e)
		} else {
			missing = append(missing, key)
		}
	}

	slices.Sort(missing)
	return slices.Compact(missing)
}

// noteReadLocked makes an entry a condition of the commit, unless another goroutine has read its key first.
func (tx *Tx) noteReadLocked(e Entry) {
	if _, wasRead := tx.reads.entry(e.Key); wasRead || tx.err != nil {
		return
	}

	tx.reads.addKey(e)
	tx.size += len(e.Key)
	tx.err = tx.checkLimitsLocked()
}

// fetchKeys returns an item for each key, all as of one moment, and a revision that the store then had reached.
func (tx *Tx) fetchKeys(ctx context.Context, keys []string) ([]kvstate.Item, Revision, error) {
	if len(keys) == 0 {
		return nil, 0, nil
	}
	defer tx.timed(&tx.reading)()

	// A key that another node has just created would otherwise be missing for a moment, as the row of a job that has just
	// arrived. A function often notes that outside the transaction, in a variable that its next run does not reset.
	stale := tx.near && !tx.direct
	items, revision, err := tx.requestKeys(ctx, keys, stale)
	if err != nil || !slices.ContainsFunc(items, func(it kvstate.Item) bool { return it.Revision == 0 }) {
		return items, revision, err
	}

	if !tx.store.handle.Local() {
		tx.store.directRuns.Store(directRuns)
	}
	if stale {
		return tx.requestKeys(ctx, keys, false)
	}
	return items, revision, nil
}

// directRuns is for how many transactions a node without a copy of the store skips the stale read, after one that has read an
// absent key. Each transaction that creates a key would otherwise wait for both reads.
const directRuns = 16

// requestKeys is fetchKeys with one kind of read.
func (tx *Tx) requestKeys(ctx context.Context, keys []string, stale bool) ([]kvstate.Item, Revision, error) {
	// A single key can share a request with the reads of other callers.
	if len(keys) == 1 {
		item, err := tx.store.getItem(ctx, keys[0], stale)
		if err == nil && item.Claimed {
			item, err = tx.awaitKey(ctx, keys[0])
		}
		item.Key = keys[0]
		return []kvstate.Item{item}, Revision(item.Revision), err
	}

	r, err := tx.store.readMany(ctx, keys, stale)
	if tx.mayBeRefusedForStaleReads(err) { // the values may have shrunk, and no check will cover a read that has failed
		r, err = tx.store.readMany(ctx, keys, false)
	}
	if claimed := r.Index > 0; err == nil && claimed {
		if err = tx.awaitLines(ctx, keys); err == nil {
			r, err = tx.store.readMany(ctx, keys, false)
		}
	}
	return r.Items, Revision(r.Revision), err
}
