package kvstate

import (
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/topic/internal/store/pebblestore"
)

// versionOverhead is about what a cached version takes beside its key, in bytes.
const versionOverhead = 80

// A keyVersion is what a write needs to know about its key. It is zero if the key is absent.
type keyVersion struct {
	revision uint64
	expiry   int64
}

// versions caches the versions of the keys that recent commands named, including changes that are
// not committed. It saves a lookup for each write of a busy key, and has no effect on results.
type versions struct {
	byKey map[string]keyVersion
	bytes int
}

// load caches the keys of ops. It first empties the cache if they would not fit.
func (v *versions) load(db *pebblestore.DB, ops []Op) error {
	missing, size := v.missing(ops)
	if size == 0 {
		return nil
	}
	if v.byKey == nil || v.bytes+size > db.CacheBytes() {
		*v = versions{byKey: map[string]keyVersion{}}
		missing, size = v.missing(ops)
	}
	slices.Sort(missing)
	missing = slices.Compact(missing)
	found, err := pebblestore.Update(db, func(b *pebblestore.Batch) (found []keyVersion, err error) {
		keys := make([][]byte, len(missing))
		for i, key := range missing {
			keys[i] = itemKey(key)
		}
		found = make([]keyVersion, len(keys))
		b.PeekAll(keys, func(i int, stored []byte) {
			d := codec.NewDecoder(stored, errMalformed)
			it := readItem(&d)
			found[i] = (keyVersion{it.Revision, it.Expiry})
			if d.End() != nil {
				err = damaged(d.End())
			}
		})
		return found, err
	})
	for i := range found {
		v.byKey[missing[i]] = found[i]
	}
	v.bytes += size
	return err
}

// missing returns the keys of ops that are not cached, and the bytes that they would take.
func (v *versions) missing(ops []Op) (keys []string, size int) {
	for _, op := range ops {
		if _, ok := v.byKey[op.Key]; !ok {
			keys, size = append(keys, op.Key), size+len(op.Key)+versionOverhead
		}
	}
	return keys, size
}

// update notes a key's new version, if the key is cached.
func (v *versions) update(key string, to keyVersion) {
	if _, ok := v.byKey[key]; ok {
		v.byKey[key] = to
	}
}
