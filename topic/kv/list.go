package kv

import (
	"cmp"
	"context"
	"iter"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/kv/kvstate"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/internal/since"
)

// ListConfig selects a page of [Store.List]. The zero value selects the first.
type ListConfig struct {
	// Reverse lists the keys from the last to the first. It needs cluster version 12.
	Reverse bool
	// After skips the keys up to and including this one, in the order of the listing.
	After string
	// Until, unless it is empty, ends the listing before this key or the first beyond it.
	Until string
	// Limit is the most entries in the page: at most 10,000, by default 1,000. A page also
	// ends after about 1 MiB.
	Limit int
	// KeysOnly leaves every Entry.Value nil. The values are not transferred, and a page may cover
	// 16 MiB of them.
	KeysOnly bool
}

// A Page is a part of a listing, in the byte order of its keys or its reverse.
type Page struct {
	Entries []Entry
	// Next is ListConfig.After for the next page, or empty if this is the last.
	Next string
	// Revision is that of the store when the page was read. Later pages may be newer. A
	// watch after the first page's revision reports every change that a listing missed.
	Revision Revision
}

// List returns a page of the keys that begin with prefix, which may be empty.
//
// With the context of a transaction's function, List is [Tx.List]. Below cluster version 13, it instead reads
// outside the transaction, and logs a warning.
func (s *Store) List(ctx context.Context, prefix string, cfg ListConfig) (Page, error) {
	switch tx := s.enclosing(ctx); {
	case tx == nil || tx.hasEnded():
	case !tx.store.handle.Supports(since.StoreRanges):
		s.handle.WarnOnce("a transaction does not notice changes of the keys that it lists, until the cluster has version 13")
		defer tx.timed(&tx.reading)()
	default:
		if page, err := tx.List(ctx, prefix, cfg); err != stele.ErrTxDone {
			return page, err
		}
	}
	return s.list(ctx, prefix, cfg, stores.Read{Stale: s.stale})
}

// All iterates over the keys that begin with prefix, which may be empty, in byte order. It reads a
// [Page] at a time, so it yields a key that exists throughout exactly once, and may miss one that
// is added meanwhile. An error ends the iteration. It joins a transaction as [Store.List] does.
func (s *Store) All(ctx context.Context, prefix string) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		after := ""
		for {
			page, err := s.List(ctx, prefix, ListConfig{After: after})
			if err != nil {
				yield(Entry{}, err)
				return
			}
			for _, e := range page.Entries {
				if !yield(e, nil) {
					return
				}
			}

			if page.Next == "" {
				return
			}
			after = page.Next
		}
	}
}

// list is List, with the options of read.
func (s *Store) list(ctx context.Context, prefix string, cfg ListConfig, read stores.Read) (Page, error) {
	if err := cfg.check(prefix); err != nil {
		return Page{}, err
	}

	if cfg.Reverse {
		if err := s.require(ctx, "Store.List", since.BackwardLists); err != nil {
			return Page{}, err
		}
	}

	r, err := s.readPage(ctx, cfg.request(prefix), read)
	if err != nil {
		return Page{}, err
	}

	page := Page{Entries: entriesOf(r.Items), Revision: Revision(r.Revision)}
	if cfg.KeysOnly { // the response has empty values
		for i := range page.Entries {
			page.Entries[i].Value = nil
		}
	}

	if n := len(r.Items); n > 0 && r.Status == kvstate.StatusMore {
		page.Next = r.Items[n-1].Key
	}
	return page, nil
}

// readPage sends a request whose response is about as large as a page, with the options of read.
func (s *Store) readPage(ctx context.Context, q kvstate.Request, read stores.Read) (kvstate.Response, error) {
	read.Request = q.Encode()
	read.Size = stores.SizePage
	return s.decode(s.handle.Query(ctx, read))
}

func (cfg ListConfig) check(prefix string) error {
	if err := cmp.Or(checkKey("prefix", prefix, 0), checkKey("ListConfig.After", cfg.After, 0), checkKey("ListConfig.Until", cfg.Until, 0)); err != nil {
		return err
	}
	if cfg.Limit < 0 || cfg.Limit > kvstate.MaxLimit {
		return invalid.Field("ListConfig.Limit", cfg.Limit, "0 to 10000")
	}
	return nil
}

// request returns the request for a page of the keys with a prefix.
func (cfg ListConfig) request(prefix string) kvstate.Request {
	below, above := cfg.After, cfg.Until
	if cfg.Reverse {
		below, above = above, below
	}

	q := kvstate.Request{First: max(prefix, below+"\x00"), End: prefixEnd(prefix), Limit: cmp.Or(cfg.Limit, 1000)}
	if above != "" && (q.End == "" || above < q.End) {
		q.End = above
	}

	switch {
	case cfg.Reverse && cfg.KeysOnly:
		q.Type = kvstate.RequestListKeysBack
	case cfg.Reverse:
		q.Type = kvstate.RequestListBack
	case cfg.KeysOnly:
		q.Type = kvstate.RequestListKeys
	default:
		q.Type = kvstate.RequestList
	}
	return q
}

func prefixEnd(prefix string) string { return string(pebblestore.PrefixEnd([]byte(prefix))) }
