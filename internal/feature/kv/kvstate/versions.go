package kvstate

import (
	"iter"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
)

// versionOverhead is about what a cached version takes beside its key, in bytes.
const versionOverhead = 80

// largeStore is the number of keys from which a store's own node batches reads, and from which a store that overflows
// its cache gets a pebblestore.Presence.
const largeStore = 10_000

// A keyVersion is what a write needs to know about its key. It is zero if the key is absent.
type keyVersion struct {
	revision uint64
	expiry   int64
}

// versions caches the versions of the keys that recent commands named, including changes that are
// not committed. It saves a lookup for each write of a busy key, and has no effect on results.
//
// A put without a condition needs less than a version: whether its key exists, to count the keys, and the
// key's expiry. While no key has one, present answers for far more keys than byKey can hold. If it ever errs,
// only the count in the store's status is off. Stored keys and results never depend on it.
type versions struct {
	byKey   map[string]keyVersion
	bytes   int
	present pebblestore.Presence // zero until the store has outgrown byKey

	// lookups counts the calls of loadVersions that read the database, and prepared is its value at the
	// last call of Prepare.
	lookups, prepared int
}

func cost(key string) int { return len(key) + versionOverhead }

// Prepare implements rsm.Preparer. One sorted lookup for many commands costs far less than one for
// each. It is skipped while all keys are found in the cache, because it decodes the commands twice.
func (s *store) Prepare(commands iter.Seq[[]byte]) error {
	v := &s.versions
	if v.lookups == v.prepared {
		return nil
	}
	v.prepared = v.lookups

	var ops []Op
	room := s.CacheBytes() / 2
	for command := range commands {
		c, err := decodeCommand(command)
		if err != nil {
			continue // Apply reports it
		}

		// More keys than fit would be evicted before their commands are applied.
		for _, op := range c.Ops {
			room -= cost(op.Key)
		}
		if room < 0 {
			break
		}
		ops = append(ops, c.Ops...)
	}
	return s.loadVersions(ops)
}

// evict drops a random quarter of the keys. Dropping the oldest would leave nothing for writers
// that visit a few more keys than fit, in turn. The map is copied because one never shrinks.
func (v *versions) evict() {
	kept := make(map[string]keyVersion, len(v.byKey))
	i := 0
	for key, version := range v.byKey {
		if i%4 == 0 {
			v.bytes -= cost(key)
		} else {
			kept[key] = version
		}
		i++
	}
	v.byKey = kept
}

// loadVersions caches the keys of ops, except those of plain puts that are known to exist without an expiry.
// It first evicts others if they would not fit.
func (s *store) loadVersions(ops []Op) error {
	v := &s.versions
	expiring := s.meta.nextExpiry != 0
	missing, size := v.missing(ops, expiring)
	if size == 0 {
		return nil
	}

	for len(v.byKey) > 0 && v.bytes+size > s.CacheBytes() {
		if v.present.IsZero() && !expiring && s.meta.keys >= largeStore {
			v.trackPresence(s.DB)
		}
		v.evict()
		missing, size = v.missing(ops, expiring)
	}
	if v.byKey == nil {
		v.byKey = map[string]keyVersion{}
	}

	v.lookups++
	slices.Sort(missing)
	missing = slices.Compact(missing)
	found, err := pebblestore.Update(s.DB, func(b *pebblestore.Batch) (found []keyVersion, err error) {
		keys := make([][]byte, len(missing))
		for i, key := range missing {
			keys[i] = itemKey(key)
		}
		found = make([]keyVersion, len(keys))
		b.PeekAll(keys, func(i int, stored []byte) bool {
			d := codec.NewDecoder(stored, errMalformed)
			it := readItem(&d)
			found[i] = keyVersion{it.Revision, it.Expiry}
			if d.End() != nil {
				err = damaged(d.End())
			}
			return err == nil
		})
		return found, err
	})

	for i := range found {
		v.byKey[missing[i]] = found[i]
		v.bytes += cost(missing[i])
	}
	return err
}

// trackPresence begins to use present, with the keys that are cached.
func (v *versions) trackPresence(db *pebblestore.DB) {
	v.present = db.NewPresence()
	for key, version := range v.byKey {
		v.present.Set(key, version.revision != 0)
	}
}

// missing returns the keys of ops that need a lookup, and the bytes that they would take. expiring says
// that some key of the store may have an expiry.
func (v *versions) missing(ops []Op, expiring bool) (keys []string, size int) {
	for _, op := range ops {
		// A later op of the same command must find the expiry that this one sets.
		plainPut := op.Action == ActionPut && !op.Conditional && op.TTL == 0
		if plainPut && !expiring && v.present.Has(op.Key) {
			continue
		}

		if _, ok := v.byKey[op.Key]; !ok {
			keys = append(keys, op.Key)
			size += cost(op.Key)
		}
	}
	return keys, size
}

// replaced returns what a write replaces. Its op must have been in the last call of loadVersions.
func (v *versions) replaced(key string) (exists bool, expiry int64) {
	old, cached := v.byKey[key]
	return !cached || old.revision != 0, old.expiry
}

// update notes a key's new version.
func (v *versions) update(key string, to keyVersion) {
	v.present.Set(key, to.revision != 0)
	if _, ok := v.byKey[key]; ok {
		v.byKey[key] = to
	}
}
