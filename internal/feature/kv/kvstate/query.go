package kvstate

import (
	"bytes"
	"context"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
)

const (
	// pageBytes is the size after which a response ends.
	pageBytes = 1 << 20
	// scanBytes is how much history a request reads.
	scanBytes = 4 << 20
	// keyScanBytes is how much of the values a listing of keys passes, since it reads them too.
	keyScanBytes = 16 << 20
)

func (s *store) Query(ctx context.Context, request []byte) ([]byte, error) {
	q, err := decodeRequest(request)
	if err != nil {
		return Response{Status: StatusMalformed}.encode(), nil
	}
	if q.Type == RequestSchedule {
		return s.guest.Load().Query(ctx, []byte(q.First))
	}

	r, err := s.answer(ctx, q)
	if slices.ContainsFunc(r.Items, func(it Item) bool { return it.Expiry != 0 }) {
		if err == nil && q.Type != RequestWatch {
			err = s.checkExpiry(r.Items, q.Type == RequestGet || q.Type == RequestGetMany || q.Type == RequestTurn)
		}

		// Expiries are stored in steady time, and returned as times of day. 0 would mean none.
		lag := s.time.Lag()
		for i, it := range r.Items {
			if it.Expiry != 0 {
				r.Items[i].Expiry = max(it.Expiry+lag, 1)
			}
		}
	}
	return r.encode(), err
}

// answer returns the response to a request, with the expiries as they are stored.
func (s *store) answer(ctx context.Context, q Request) (r Response, err error) {
	flagged := false
	switch q.Type {
	case RequestWatch:
		r, err = s.watch(ctx, q)
	case RequestGet:
		if err = s.refuseOldWorker(q.First); err == nil {
			r, err = readKey(s.DB, q)
		}
		flagged = s.turns.claimed(q.First)
	case RequestGetMany:
		// A batch of several callers is then read key by key, so that only the old worker is refused.
		if slices.ContainsFunc(q.Keys, s.isOfOldWorker) {
			return Response{Status: StatusMore}, nil
		}
		r, err = pebblestore.Lookup(s.DB, func(r *pebblestore.Reader) (Response, error) { return readKeys(r, q) })
		flagged = s.turns.claimed(q.Keys...)
	case RequestTurn:
		if !s.turns.await(ctx, q.First, uint32(q.After), q.Wait) {
			return Response{Status: StatusMore}, ctx.Err()
		}
		r, err = readKey(s.DB, q)
	case RequestArrival:
		r, err = s.awaitArrival(ctx, q)
	case RequestDelivered:
		r, err = s.awaitDelivered(ctx, q)
	case RequestTogether:
		r, err = pebblestore.View(s.DB, func(r *pebblestore.Reader) (Response, error) { return readTogether(r, q) })
	case RequestRevision:
		r, err = pebblestore.View(s.DB, func(r *pebblestore.Reader) (Response, error) { return readPage(r, q) })
		flagged = s.guestUsed.Load()
		if s.usesVersion13.Load() {
			r.Items = []Item{{}}
		}
	default:
		r, err = pebblestore.View(s.DB, func(r *pebblestore.Reader) (Response, error) { return readPage(r, q) })
		flagged = q.lists() && s.turns.claimed(q.Line())
	}

	if flagged {
		r.Index = 1
	}
	return r, err
}

// storedItem decodes a value of tableKeys.
func storedItem(key string, stored []byte) (Item, error) {
	d := codec.NewDecoder(stored, errMalformed)
	it := readItem(&d)
	it.Key = key
	return it, damaged(d.End())
}

// The functions below are not methods of Request, which would make the compiler instantiate
// Pebble's generics again in every package that uses a kv.Store.

func readKey(db *pebblestore.DB, q Request) (Response, error) {
	stored, err := db.Get(itemKey(q.First))
	if stored == nil || err != nil {
		return Response{}, err
	}
	it, err := storedItem(q.First, stored)
	return Response{Items: []Item{it}}, err
}

func readPage(r *pebblestore.Reader, q Request) (Response, error) {
	m, err := readMeta(r)
	page := Response{Revision: m.revision}
	size := 0
	scanned := 0
	if q.Type == RequestIsConfigured && m.historyBytes != q.After {
		page.Status = StatusConflict
	}
	if err != nil || q.Type == RequestRevision || q.Type == RequestIsConfigured {
		return page, err
	}

	scanItems(r, q, func(key, stored []byte) bool {
		if len(page.Items) == max(q.Limit, 1) || size >= pageBytes || scanned >= keyScanBytes {
			page.Status = StatusMore
			return false
		}

		var it Item
		it, err = storedItem(string(key[1:]), stored)
		if q.Type == RequestListKeys || q.Type == RequestListKeysBack {
			it.Value = nil
		}
		it.Value = bytes.Clone(it.Value)

		scanned += len(stored)
		page.Items = append(page.Items, it)
		size += it.Size()
		return err == nil
	})
	return page, err
}

// readHistory returns the next changes. Its status is StatusMore if it has not read to the end.
func readHistory(r *pebblestore.Reader, q Request, t *traces) (Response, error) {
	m, err := readMeta(r)
	switch {
	case err != nil:
		return Response{}, err
	case !m.knows(q.After):
		return Response{Status: StatusUnknown, Revision: m.revision}, nil
	case q.After < m.floor:
		// Skipping trimmed history is safe only if it had nothing for this watcher.
		if !t.untouched(q) {
			return Response{Status: StatusCompacted, Revision: m.floor}, nil
		}
		q.After = m.floor
	}

	page := Response{Revision: q.After}
	size := 0
	scanned := 0
	r.Scan(historyKey(q.After+1), []byte{tableHistory + 1}, func(_, stored []byte) bool {
		if size >= pageBytes || scanned >= scanBytes {
			page.Status = StatusMore
			return false
		}

		d := codec.NewDecoder(stored, errMalformed)
		for _, it := range readItems(&d) {
			page.Revision = it.Revision
			if q.Contains(it.Key) {
				it.Value = bytes.Clone(it.Value)
				page.Items = append(page.Items, it)
				size += it.Size()
			}
		}
		scanned += len(stored)
		err = damaged(d.End())
		return err == nil
	})
	return page, err
}

// watch is like readHistory, but waits for a change of the requested keys. Nothing is kept for a
// watcher between its requests.
func (s *store) watch(ctx context.Context, q Request) (Response, error) {
	timer := time.NewTimer(q.Wait)
	defer timer.Stop()

	for late := false; ; {
		w := s.watchers.add(q) // before the read, to miss no commit
		page, err := pebblestore.View(s.DB, func(r *pebblestore.Reader) (Response, error) { return readHistory(r, q, &s.traces) })
		idle := err == nil && page.Status == StatusOK && len(page.Items) == 0
		if idle && !late {
			select {
			case <-w.woken:
			case <-timer.C:
				late = true
			case <-ctx.Done():
				err = ctx.Err()
			}
		}

		quiet := s.watchers.remove(w)
		if !idle || err != nil {
			return page, err
		}

		// Advance past the changes of other keys, so that an idle watcher stays within the history.
		page.Revision = max(page.Revision, quiet)
		if late {
			return page, nil
		}
		q.After = page.Revision
	}
}
