package pebblestore

import (
	"bytes"
	"hash/maphash"
	"sync/atomic"
)

// A store's recent reads take about 256 KiB at most.
const (
	recentSlots = 512
	recentBytes = 448 // of a key and its value
)

var recentSeed = maphash.MakeSeed()

// recentReads remembers small values that were read since the last write, so that a key that many
// callers read costs one call into Pebble. It is safe for concurrent use by readers and one writer.
type recentReads struct {
	// generation counts the beginnings and ends of writes, so it is odd during one.
	generation atomic.Uint64
	slots      [recentSlots]atomic.Pointer[recentRead]
}

type recentRead struct {
	generation uint64
	key, value []byte
}

// write calls f, which changes what readers see.
func (r *recentReads) write(f func() error) error {
	r.generation.Add(1)
	defer r.generation.Add(1)
	return f()
}

// get returns a key's value, from read unless it is remembered. The value must not be modified.
func (r *recentReads) get(key []byte, read func() ([]byte, error)) ([]byte, error) {
	generation := r.generation.Load()
	slot := &r.slots[maphash.Bytes(recentSeed, key)%recentSlots]
	if e := slot.Load(); e != nil && e.generation == generation && bytes.Equal(e.key, key) {
		return e.value, nil
	}
	value, err := read()
	// If a write has begun meanwhile, no later reader has this generation.
	if err == nil && generation%2 == 0 && len(key)+len(value) <= recentBytes {
		slot.Store(&recentRead{generation, key, value})
	}
	return value, err
}
