package kvstate

import (
	"slices"
	"sync"

	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/notify"
)

// watchers are the requests that wait for a change. A commit wakes only those that it concerns, so the others
// neither read the history nor fall behind it.
//
// A commit finds them by looking up the prefixes of its keys. That takes at most one lookup for each byte of
// a key, however many watchers other keys have.
type watchers struct {
	mu       sync.Mutex
	revision uint64                // as committed
	byPrefix map[string][]*watcher // has no empty list
	lengths  map[int]int           // how many prefixes in byPrefix have each length; has no zero
}

// A watcher stands for all waiting requests with the same range of keys.
type watcher struct {
	keys     Request // only First and End are set
	prefix   string  // of every key in the range
	requests int
	woken    chan struct{} // is closed when a commit removes the watcher
	quiet    uint64        // the store's revision before that commit
}

// add registers a request. The caller must pass the result to remove.
func (all *watchers) add(q Request) *watcher {
	prefix := prefixOfRange(q.First, q.End)

	all.mu.Lock()
	defer all.mu.Unlock()

	listed := all.byPrefix[prefix]
	for _, w := range listed {
		if w.keys.First == q.First && w.keys.End == q.End {
			w.requests++
			return w
		}
	}

	if all.byPrefix == nil {
		all.byPrefix = map[string][]*watcher{}
		all.lengths = map[int]int{}
	}
	if len(listed) == 0 {
		all.lengths[len(prefix)]++
	}

	w := &watcher{
		keys:     Request{First: q.First, End: q.End},
		prefix:   prefix,
		requests: 1,
		woken:    make(chan struct{}),
	}
	all.byPrefix[prefix] = append(listed, w)
	return w
}

// prefixOfRange returns a prefix of every key in [first, end). An empty end means no end. The result is first
// for the ranges that package kv watches, and empty for wider ones.
func prefixOfRange(first, end string) string {
	limit := string(pebblestore.PrefixEnd([]byte(first)))
	if limit == "" || (end != "" && end <= limit) {
		return first
	}
	return ""
}

// remove undoes a call of add. It returns a revision up to which no commit has changed the watched keys
// since that call.
func (all *watchers) remove(w *watcher) uint64 {
	all.mu.Lock()
	defer all.mu.Unlock()

	if notify.Closed(w.woken) {
		return w.quiet
	}

	w.requests--
	if w.requests == 0 {
		all.unlistLocked(w)
	}
	return all.revision
}

func (all *watchers) unlistLocked(w *watcher) {
	rest := slices.DeleteFunc(all.byPrefix[w.prefix], func(other *watcher) bool { return other == w })
	if len(rest) > 0 {
		all.byPrefix[w.prefix] = rest
		return
	}

	delete(all.byPrefix, w.prefix)
	all.lengths[len(w.prefix)]--
	if all.lengths[len(w.prefix)] == 0 {
		delete(all.lengths, len(w.prefix))
	}
}

// publish wakes the watchers of the keys that a commit has changed.
func (all *watchers) publish(revision uint64, changed []string) {
	all.mu.Lock()
	defer all.mu.Unlock()

	for length := range all.lengths {
		for _, key := range changed {
			if len(key) >= length {
				all.wakeLocked(key[:length], key)
			}
		}
	}
	all.revision = revision
}

// wakeLocked wakes the watchers of a key that are listed under one of its prefixes.
func (all *watchers) wakeLocked(prefix, key string) {
	// The loop runs backward because unlistLocked moves the later elements.
	for _, w := range slices.Backward(all.byPrefix[prefix]) {
		if w.keys.Contains(key) {
			w.quiet = all.revision
			all.unlistLocked(w)
			close(w.woken)
		}
	}
}
