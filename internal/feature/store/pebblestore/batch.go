package pebblestore

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// A Reader reads keys during a call of View or Update, which returns its first error. After
// an error it finds nothing.
type Reader struct {
	from   pebble.Reader
	prefix []byte // of the store's keys in from
	buf    []byte // for stored
	err    error
	counts *engine // is told of each key that is looked up; may be nil
	store  *DB     // decides whether PeekAll uses the filters of the last level; nil if it does not

	gaps   *gapList  // that from has; may be nil
	walked func(gap) // is called for long ones that a scan meets; may be nil
	steps  int       // that its scans have taken
}

// stored returns key as the database has it. The result is valid until the next call.
func (r *Reader) stored(key []byte) []byte {
	r.buf = append(append(slices.Grow(r.buf[:0], len(r.prefix)+len(key)), r.prefix...), key...)
	return r.buf
}

// sought is like stored, for a key that is about to be looked up or to begin a scan.
func (r *Reader) sought(key []byte) []byte {
	key = r.stored(key)
	if r.counts != nil {
		r.counts.noteLookup(key)
	}
	return key
}

// storedEnd is like stored for the end of a range, where nil is no bound. It returns a new slice.
func (r *Reader) storedEnd(end []byte) []byte {
	if end == nil {
		return PrefixEnd(r.prefix)
	}
	return slices.Concat(r.prefix, end)
}

func (r *Reader) firstError(err error) error { return cmp.Or(r.err, err) }

func (r *Reader) fail(err error) { r.err = r.firstError(err) }

// Get returns a copy of a key's value, or nil if there is none. An empty value is not nil.
func (r *Reader) Get(key []byte) (value []byte) {
	r.Peek(key, func(v []byte) { value = append([]byte{}, v...) })
	return value
}

// Peek calls f with a key's value, if there is one. The value is valid until f returns.
func (r *Reader) Peek(key []byte, f func(value []byte)) {
	if r.err != nil {
		return
	}
	value, closer, err := r.from.Get(r.sought(key))
	if err == nil {
		defer func() { r.fail(closer.Close()) }()
		f(value)
	} else if err != pebble.ErrNotFound {
		r.fail(err)
	}
}

// PeekAll is like Peek for several keys, and passes the index of each that it finds, until f returns false. It reads
// them all from the same state, and is fastest if they are sorted.
func (r *Reader) PeekAll(keys [][]byte, f func(i int, value []byte) bool) {
	if len(keys) == 1 {
		r.Peek(keys[0], func(value []byte) { f(0, value) })
		return
	}
	if r.err != nil {
		return
	}

	// Without the filters of the last level, which Get ignores too, every absent key costs a block.
	filtered := r.store != nil && r.store.usesLastFilters(len(keys))
	it, err := r.from.NewIter(&pebble.IterOptions{UseL6Filters: filtered})
	if err != nil {
		r.fail(err)
		return
	}
	defer func() { r.fail(it.Close()) }()

	for i := 0; i < len(keys) && r.err == nil; i++ {
		if !it.SeekPrefixGE(r.sought(keys[i])) { // a key is its own prefix
			r.fail(it.Error())
		} else if value, err := it.ValueAndErr(); err != nil {
			r.fail(err)
		} else if !f(i, value) {
			return
		}
	}
}

// Scan calls f for the keys in [first, end), in order, until it returns false. A nil end is
// no bound. The arguments of f are valid until it returns. It may write to the batch, which
// does not affect the scan.
//
// Scan steps over deleted keys until they are compacted, or until a scan has met many
// in a row. To consume keys like a queue, it is cheaper to start behind the last one deleted.
func (r *Reader) Scan(first, end []byte, f func(key, value []byte) bool) {
	if r.err != nil || (end != nil && bytes.Compare(first, end) >= 0) {
		return
	}
	r.scanStored(r.sought(first), r.storedEnd(end), func(key, value []byte) bool { return f(key[len(r.prefix):], value) })
}

// ScanBack is like Scan, from the last key to the first.
func (r *Reader) ScanBack(first, end []byte, f func(key, value []byte) bool) {
	if r.err != nil || (end != nil && bytes.Compare(first, end) >= 0) {
		return
	}
	r.scanStoredBack(bytes.Clone(r.sought(first)), r.storedEnd(end), func(key, value []byte) bool { return f(key[len(r.prefix):], value) })
}

// Steps returns how many keys, also deleted ones, the reader's scans have passed. A seek counts as several.
func (r *Reader) Steps() int { return r.steps }

// A Batch holds the writes since the last Commit. Its reads see them. It copies its arguments.
type Batch struct {
	Reader
	writes *pebble.Batch
	fills  *gaps // may be nil

	deletions uint64 // of single keys
	hasRange  bool   // it deletes a range
}

func newBatch(writes *pebble.Batch, prefix []byte) *Batch {
	return &Batch{Reader: Reader{from: writes, prefix: prefix}, writes: writes}
}

// reusedBatchBytes is the size up to which Pebble reuses the memory of a batch.
const reusedBatchBytes = 1 << 20

// batchCapacity returns the memory for a batch that follows one of the given size, or 0 to leave that to Pebble. Pebble
// grows a batch by doubling it, which for a few large values allocates three times their size.
func batchCapacity(lastBytes int) int {
	if lastBytes <= reusedBatchBytes {
		return 0
	}
	return lastBytes + lastBytes/16
}

// A Writer is a Batch without its reads.
type Writer interface {
	Set(key, value []byte)
	Delete(key []byte)
	DeleteRange(first, end []byte)
}

// Set sets a key's value.
func (b *Batch) Set(key, value []byte) {
	key = b.stored(key)
	if b.fills != nil {
		b.fills.fill(key)
	}
	b.fail(b.writes.Set(key, value, nil))
}

// Delete deletes a key, if it exists.
func (b *Batch) Delete(key []byte) {
	b.deletions++
	b.fail(b.writes.Delete(b.stored(key), nil))
}

// Emptied says that the batch has deleted the n keys of [first, end) one by one. If they are many, Commit
// steps over them, so that no later scan has to.
func (b *Batch) Emptied(first, end []byte, n int) {
	if 2*n >= minGap { // a key and its deletion take a step each
		b.walked(gap{first: slices.Concat(b.prefix, first), end: b.storedEnd(end)})
	}
}

// DeleteRange deletes the keys in [first, end). Each call slows all reads until the next
// flush, so it is for rare and large deletions.
func (b *Batch) DeleteRange(first, end []byte) {
	b.hasRange = true
	b.fail(b.writes.DeleteRange(b.stored(first), slices.Concat(b.prefix, end), nil))
}

// PrefixEnd returns the least key after all that have a prefix, or nil if there is none.
func PrefixEnd(prefix []byte) []byte {
	end := bytes.Clone(prefix)
	for i := len(end) - 1; i >= 0; i-- {
		end[i]++
		if end[i] != 0 {
			return end[:i+1]
		}
	}
	return nil
}
