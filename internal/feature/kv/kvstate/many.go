package kvstate

import (
	"bytes"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/feature/store/pebblestore"
)

// A batch waits for the disk once per key, in turn, whereas its calls could all wait at the same time. So a store
// refuses a batch whose keys are not in memory.
const (
	// slowKey is the time from which a key is taken to have come from a slow disk. A third of it would also count
	// the page faults and garbage collections of a busy machine.
	slowKey = 300 * time.Microsecond
	// maxSlowKeys is how many such keys a batch may have. A few are slow because their goroutine was interrupted.
	maxSlowKeys = 8
)

// A keyBudget decides when a RequestGetMany is refused.
type keyBudget struct {
	bytes int // of values that may yet be read

	batch    bool // the keys belong to independent calls
	slowKeys int
	lastKey  time.Time
}

func newKeyBudget(q Request, now time.Time) keyBudget {
	b := keyBudget{
		bytes:   MaxBytes,
		batch:   q.Limit > 0,
		lastKey: now,
	}
	if b.batch {
		b.bytes = min(q.Limit<<10, MaxBytes)
	}

	for _, key := range q.Keys {
		b.bytes -= len(key)
	}
	return b
}

// spend accounts for a value that has just been read.
func (b *keyBudget) spend(valueBytes int, now time.Time) {
	b.bytes -= valueBytes
	if b.batch && now.Sub(b.lastKey) >= slowKey {
		b.slowKeys++
	}
	b.lastKey = now
}

func (b *keyBudget) exceeded() bool { return b.bytes < 0 || b.slowKeys > maxSlowKeys }

// readKeys responds to a RequestGetMany. It reads the keys in order with one iterator, which opens each table only once.
func readKeys(r *pebblestore.Reader, q Request) (Response, error) {
	items := make([]Item, len(q.Keys))
	sorted := make([]*Item, len(items))
	for i, key := range q.Keys {
		items[i].Key = key
		sorted[i] = &items[i]
	}
	slices.SortFunc(sorted, func(a, b *Item) int { return strings.Compare(a.Key, b.Key) })

	// The same iterator reads the revision, so that it belongs to the same commit as the items.
	keys := make([][]byte, 0, len(sorted)+1)
	for _, it := range sorted {
		keys = append(keys, itemKey(it.Key))
	}
	keys = append(keys, []byte{tableMeta})

	var m meta
	var err error
	budget := newKeyBudget(q, time.Now())
	r.PeekAll(keys, func(i int, stored []byte) bool {
		if i == len(sorted) {
			m, err = decodeMeta(stored)
			err = damaged(err)
			return false
		}

		it := sorted[i]
		*it, err = storedItem(it.Key, bytes.Clone(stored))
		budget.spend(len(it.Value), time.Now())
		return err == nil && !budget.exceeded()
	})

	// A part of the keys is no answer, since the rest would be read at another revision.
	if budget.exceeded() {
		return Response{Status: StatusMore}, err
	}
	return Response{Revision: m.revision, Items: items}, err
}
