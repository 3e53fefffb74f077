package kv

import (
	"context"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/feature/kv/kvstate"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/since"
)

// List is like [Store.List], but is as fresh as [Tx.Get], and likewise sees the transaction's own ops. The
// transaction is repeated if a key in the range that the page covers is added, changed or removed before the commit.
// A page with a Next covers the range only up to its last key, so a Limit avoids conflicts.
//
// A transaction can list at most MaxOps keys in all, and each page counts as one read. List needs cluster version 13.
func (tx *Tx) List(ctx context.Context, prefix string, cfg ListConfig) (Page, error) {
	if err := cfg.check(prefix); err != nil {
		return Page{}, tx.fail(err)
	}

	defer tx.timed(&tx.reading)()
	if err := tx.store.require(ctx, "Tx.List", since.StoreRanges); err != nil {
		return Page{}, tx.fail(err)
	}

	// A page of large values can end before any key that the transaction has not deleted.
	for {
		page, err := tx.listPage(ctx, cfg.request(prefix), cfg.KeysOnly)
		if err != nil || len(page.Entries) > 0 || page.Next == "" {
			return page, err
		}
		cfg.After = page.Next
	}
}

func (tx *Tx) listPage(ctx context.Context, q kvstate.Request, keysOnly bool) (page Page, _ error) {
	limit := q.Limit
	var stored kvstate.Response
	var known bool
	err := tx.locked(func() error {
		q.Limit = min(limit+tx.deletionsLocked(q), kvstate.MaxLimit) // so that the page is still full without those
		stored, known = tx.knownPageLocked(q)
		return nil
	})
	if err != nil {
		return Page{}, err
	}

	if !known {
		if stored, err = tx.fetchPage(ctx, q); err != nil {
			return Page{}, tx.fail(err)
		}
	}

	err = tx.locked(func() (err error) {
		if !known {
			tx.reads.noteRequest(Revision(stored.Revision))
		}

		entries, last := tx.mergeLocked(q, stored, limit)
		tx.size += tx.reads.addPage(q, stored, last, keysOnly)
		if tx.err = tx.checkLimitsLocked(); tx.err != nil {
			return tx.err
		}

		if entries, err = tx.viewAllLocked(entries, keysOnly); err == nil {
			page = Page{Entries: entries, Next: last, Revision: Revision(stored.Revision)}
		}
		return err
	})
	return page, err
}

// deletionsLocked returns how many of the keys that q selects the transaction has deleted.
func (tx *Tx) deletionsLocked(q kvstate.Request) (n int) {
	for key := range tx.writes {
		if q.Contains(key) && tx.hasDeletedLocked(key) {
			n++
		}
	}
	return n
}

// knownPageLocked returns the response to q, if the transaction or its snapshot has one.
func (tx *Tx) knownPageLocked(q kvstate.Request) (kvstate.Response, bool) {
	if stored, ok := tx.reads.pages[pageIDOf(q)]; ok {
		return stored, true
	}

	stored, ok := tx.snapshot.pages[pageIDOf(q)]
	if ok {
		tx.reads.noteSnapshot(tx.snapshot)
	}
	return stored, ok
}

// fetchPage is like fetchKeys for a listing.
func (tx *Tx) fetchPage(ctx context.Context, q kvstate.Request) (kvstate.Response, error) {
	r, err := tx.store.readPage(ctx, q, stores.Read{Stale: tx.near})
	if claimed := r.Index > 0; err == nil && claimed {
		if err = tx.awaitLines(ctx, []string{q.Line()}); err == nil {
			r, err = tx.store.readPage(ctx, q, stores.Read{})
		}
	}
	return r, err
}

// mergeLocked returns the stored entries of the first keys that exist after the transaction's own writes. last is the
// key with which the page ends, or "" if it reaches the end of its range.
func (tx *Tx) mergeLocked(q kvstate.Request, stored kvstate.Response, limit int) (entries []Entry, last string) {
	order := strings.Compare
	if q.Backward() {
		order = func(a, b string) int { return strings.Compare(b, a) }
	}
	if n := len(stored.Items); n > 0 && stored.Status == kvstate.StatusMore {
		last = stored.Items[n-1].Key
	}

	// An own key beyond the stored page belongs to a later one, since stored keys may precede it.
	entries = entriesOf(stored.Items)
	for key := range tx.writes {
		if q.Contains(key) && (last == "" || order(key, last) < 0) {
			entries = append(entries, Entry{Key: key})
		}
	}

	// The sort is stable, so a key that occurs twice keeps its stored entry.
	slices.SortStableFunc(entries, func(a, b Entry) int { return order(a.Key, b.Key) })
	entries = slices.CompactFunc(entries, func(a, b Entry) bool { return a.Key == b.Key })
	entries = slices.DeleteFunc(entries, func(e Entry) bool { return tx.hasDeletedLocked(e.Key) })

	if len(entries) > limit || (len(entries) == limit && last != "") {
		return entries[:limit], entries[limit-1].Key
	}
	return entries, last
}

// viewAllLocked applies the transaction's own writes to the entries of mergeLocked.
func (tx *Tx) viewAllLocked(entries []Entry, keysOnly bool) ([]Entry, error) {
	for i, e := range entries {
		written := tx.writes[e.Key] != nil
		switch {
		case keysOnly && written:
			entries[i] = Entry{Key: e.Key, Revision: uncommitted}
		case keysOnly:
			entries[i].Value = nil
		case written:
			own, err := tx.viewLocked(e)
			if err != nil {
				return nil, err
			}
			entries[i] = own.clone()
		}
	}
	return entries, nil
}
