package kvstate

import (
	"iter"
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
	// lookups counts the calls of load that read the database, and prepared is its value at the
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
		for _, op := range c.Ops {
			room -= cost(op.Key)
		}
		if room < 0 {
			break
		}
		ops = append(ops, c.Ops...)
	}
	return v.load(s.DB, ops)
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

// load caches the keys of ops. It first evicts others if they would not fit.
func (v *versions) load(db *pebblestore.DB, ops []Op) error {
	missing, size := v.missing(ops)
	if size == 0 {
		return nil
	}

	for len(v.byKey) > 0 && v.bytes+size > db.CacheBytes() {
		v.evict()
		missing, size = v.missing(ops)
	}
	if v.byKey == nil {
		v.byKey = map[string]keyVersion{}
	}

	v.lookups++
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
			found[i] = keyVersion{it.Revision, it.Expiry}
			if d.End() != nil {
				err = damaged(d.End())
			}
		})
		return found, err
	})

	for i := range found {
		v.byKey[missing[i]] = found[i]
		v.bytes += cost(missing[i])
	}
	return err
}

// missing returns the keys of ops that are not cached, and the bytes that they would take.
func (v *versions) missing(ops []Op) (keys []string, size int) {
	for _, op := range ops {
		if _, ok := v.byKey[op.Key]; !ok {
			keys = append(keys, op.Key)
			size = size + cost(op.Key)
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
