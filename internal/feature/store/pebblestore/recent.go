package pebblestore

import (
	"bytes"
	"hash/maphash"
	"sync/atomic"
)

const (
	recentBytes = 448 // of a key and its value
	slotBytes   = 640 // at most, with its recentRead and the allocator's rounding
)

var recentSeed = maphash.MakeSeed()

// recentReads remembers small values that were read since their store's last write, so that a key that many
// callers read costs one call into Pebble. The stores of a node share it. It is safe for concurrent use.
type recentReads []atomic.Pointer[recentRead]

type recentRead struct {
	store      *generation // identifies an open store, without keeping it in memory once it is closed
	generation uint64
	key, value []byte
}

// newRecentReads returns a cache that takes up to size bytes.
func newRecentReads(size int64) recentReads { return make(recentReads, max(size/slotBytes, 1)) }

// get returns the value of a store's key, from read unless it is remembered. The value must not be modified.
func (r recentReads) get(store *generation, key []byte, read func() ([]byte, error)) ([]byte, error) {
	generation := store.Load()
	hash := maphash.Bytes(recentSeed, key) ^ maphash.Comparable(recentSeed, store)
	slot := &r[hash%uint64(len(r))]
	if e := slot.Load(); e != nil && e.store == store && e.generation == generation && bytes.Equal(e.key, key) {
		return e.value, nil
	}

	value, err := read()
	if err == nil && store.unchangedSince(generation) && len(key)+len(value) <= recentBytes {
		slot.Store(&recentRead{store, generation, key, value})
	}
	return value, err
}
