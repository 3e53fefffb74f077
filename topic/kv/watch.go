package kv

import (
	"context"
	"fmt"
	"iter"

	"github.com/stelelog/stele/topic/internal/store/kvstate"
	"github.com/stelelog/stele/topic/internal/store/stores"
)

// A Change is what one write or expiry did to the watched keys.
type Change struct {
	Revision Revision
	Events   []Event // at least one, in order
}

// An Event is a key's new entry, or its removal.
type Event struct {
	Entry
	// Deleted reports that the key was removed. The entry then has no value.
	Deleted bool
	// Expired reports that it was removed because of its TTL.
	Expired bool
}

// Watch yields every change after a revision to the keys that begin with prefix, once and in
// order, and waits for more. Take the revision from a [Page], a write, [Store.Revision] or the
// last Change that you processed. The store keeps nothing for a watcher, so a slow one delays
// nobody.
//
// The watch continues through failures of other nodes. It ends when the loop does, or with an
// error: [ErrCompacted], [ErrUnknownRevision], that of ctx, stele.ErrTopicDeleted or
// stele.ErrClosed.
func (s *Store) Watch(ctx context.Context, prefix string, after Revision) iter.Seq2[Change, error] {
	return s.watch(ctx, prefix, prefixEnd(prefix), after, checkKey("prefix", prefix, 0))
}

// WatchKey is like Watch for a single key. To follow a key from its present value, call
// [Store.Revision] before Get: the key's own revision may have left the history.
func (s *Store) WatchKey(ctx context.Context, key string, after Revision) iter.Seq2[Change, error] {
	return s.watch(ctx, key, key+"\x00", after, checkKey("key", key, 1))
}

func (s *Store) watch(ctx context.Context, first, end string, after Revision, refusal error) iter.Seq2[Change, error] {
	return func(yield func(Change, error) bool) {
		q := kvstate.Request{Type: kvstate.RequestWatch, First: first, End: end, After: uint64(after), Wait: kvstate.MaxWait}
		err := refusal
		for err == nil {
			var r kvstate.Response
			switch r, err = decode(s.handle.Query(ctx, stores.Read{Request: q.Encode(), Wait: q.Wait, Patient: true})); r.Status {
			case kvstate.StatusCompacted:
				err = fmt.Errorf("%w: it begins after %d, and the watcher is at %d", ErrCompacted, r.Revision, q.After)
			case kvstate.StatusUnknown:
				err = fmt.Errorf("%w %d: the store is at %d", ErrUnknownRevision, q.After, r.Revision)
			}
			for items := r.Items; len(items) > 0; {
				c := Change{Revision: Revision(items[0].Revision)}
				for ; len(items) > 0 && items[0].Revision == uint64(c.Revision); items = items[1:] {
					action := items[0].Action
					c.Events = append(c.Events, Event{entryOf(items[0]), action != kvstate.ActionPut, action == kvstate.ActionExpire})
				}
				if !yield(c, nil) {
					return
				}
			}
			q.After = r.Revision
		}
		yield(Change{}, err)
	}
}
