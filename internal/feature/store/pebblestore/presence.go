package pebblestore

import (
	"hash/maphash"
	"math/rand/v2"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

const (
	bucketSlots = 8
	bucketBytes = 8 * bucketSlots // a cache line
)

// A bucket holds fingerprints of keys. A free slot is 0.
type bucket [bucketSlots]atomic.Uint64

// A presenceTable is the memory of every Presence of a node. It lasts as long as the cache.
type presenceTable struct {
	cache *pebble.Cache
	bytes int

	allocate sync.Once
	buckets  []bucket
}

func (t *presenceTable) get() []bucket {
	t.allocate.Do(func() {
		t.cache.Reserve(t.bytes)
		t.buckets = make([]bucket, max(t.bytes/bucketBytes, 1))
	})
	return t.buckets
}

// A Presence remembers which keys of a store exist, in 8 bytes each whatever their length. It may forget
// any key at any time, because the stores of a node share one table of fixed size.
//
// It takes an absent key for a present one with a probability of 2^-61, so no stored value and no result
// of a command may depend on it. Its seeds are random, so callers cannot choose keys that collide.
//
// The zero value remembers nothing. A Presence is not safe for concurrent use, but different ones are.
type Presence struct {
	table       []bucket
	place, mark maphash.Seed
}

// NewPresence returns an empty Presence. The first call takes the table's memory from the block cache,
// so it is for large stores only.
func (db *DB) NewPresence() Presence {
	return Presence{
		table: db.engine.presence.get(),
		place: maphash.MakeSeed(),
		mark:  maphash.MakeSeed(),
	}
}

// IsZero reports whether p is the zero value.
func (p *Presence) IsZero() bool { return p.table == nil }

// locate returns a key's bucket and fingerprint. They are independent, so all 64 bits tell a bucket's keys apart.
func (p *Presence) locate(key string) (*bucket, uint64) {
	i := maphash.String(p.place, key) % uint64(len(p.table))
	return &p.table[i], max(maphash.String(p.mark, key), 1)
}

// find returns a slot that has a value, or nil.
func (b *bucket) find(value uint64) *atomic.Uint64 {
	for i := range b {
		if b[i].Load() == value {
			return &b[i]
		}
	}
	return nil
}

// Has reports whether a key is known to exist.
func (p *Presence) Has(key string) bool {
	if p.IsZero() {
		return false
	}
	b, fingerprint := p.locate(key)
	return b.find(fingerprint) != nil
}

// Set notes whether a key exists.
func (p *Presence) Set(key string, exists bool) {
	if p.IsZero() {
		return
	}

	// If another store takes the slot meanwhile, one of the two keys is merely forgotten.
	b, fingerprint := p.locate(key)
	switch slot := b.find(fingerprint); {
	case slot != nil && !exists:
		slot.Store(0)
	case slot == nil && exists:
		if slot = b.find(0); slot == nil {
			slot = &b[rand.N(bucketSlots)] // in time, this also drops the keys of closed stores
		}
		slot.Store(fingerprint)
	}
}
