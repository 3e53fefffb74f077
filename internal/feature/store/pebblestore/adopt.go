package pebblestore

import (
	"cmp"
	"errors"
	"regexp"

	"github.com/cockroachdb/pebble/v2"

	"github.com/stelelog/stele/internal/disk/pebbledb"
	"github.com/stelelog/stele/internal/feature/store/stores"
)

// Earlier releases gave each store a database in its own directory, with keys that have no
// prefix. One of keepOwnBytes or more stays there, because copying it would delay a rolling upgrade.
// The others move to the shared database.
const keepOwnBytes = 64 << 20

// attach returns the database that holds a store's keys, and their prefix. The caller must
// release it.
func (m *Memory) attach(env stores.Env, keepOwn int64) (_ *engine, prefix []byte, _ error) {
	if err := env.FS.MkdirAll(env.Dir, 0o750); err != nil {
		return nil, nil, err
	}

	files, size, err := filesOf(env)
	if err != nil {
		return nil, nil, err
	}

	if size >= keepOwn {
		own, err := m.openOwn(env, true)
		return own, []byte{}, err
	}

	shared, err := m.acquire(env.FS, sharedDir(env.FS, env.Dir), env.Logger)
	if err != nil {
		return nil, nil, err
	}

	prefix = prefixOf(env.FS.PathBase(env.Dir))

	// The store's own files are removed only once their copy is durable.
	if len(files) > 0 {
		if err = m.adopt(env, shared, prefix); err == nil {
			files, _, err = filesOf(env) // opening the database has changed them
		}
		for i := 0; i < len(files) && err == nil; i++ {
			err = env.FS.Remove(files[i])
		}
	}

	if err != nil {
		_ = m.release(shared, false) // err is the cause
		return nil, nil, err
	}
	return shared, prefix, nil
}

// pebbleFile matches the files of a database, and not those that other programs leave beside them.
var pebbleFile = regexp.MustCompile(`^(\d+\.(sst|log|blob)|(MANIFEST|OPTIONS)-\d+|(marker|temporary)\..+|CURRENT|LOCK)$`)

// filesOf returns the paths and the total size of the database files in a store's directory.
func filesOf(env stores.Env) (files []string, size int64, _ error) {
	names, err := env.FS.List(env.Dir)
	for _, name := range names {
		if !pebbleFile.MatchString(name) {
			continue
		}

		path := env.FS.PathJoin(env.Dir, name)
		info, err := env.FS.Stat(path)
		if err != nil {
			return nil, 0, err
		}
		files = append(files, path)
		size += info.Size()
	}
	return files, size, err
}

// openOwn opens a store's own database. Its memtables are smaller the more are open.
func (m *Memory) openOwn(env stores.Env, stays bool) (*engine, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	e, err := m.openLocked(env.FS, env.Dir, env.Logger, max(m.share(64)/int64(m.engines+1), minMemtable))
	if err == nil && stays {
		m.own = append(m.own, e)
	}
	return e, err
}

// adopt durably copies a store's own database to the shared one, unless that has been done.
func (m *Memory) adopt(env stores.Env, shared *engine, prefix []byte) error {
	m.adopting.Lock()
	defer m.adopting.Unlock()

	// A position proves an earlier copy complete. Some of the store's own files may be gone by now.
	if position, err := shared.position(prefix); err != nil {
		return err
	} else if position == nil {
		own, err := m.openOwn(env, false)
		if err != nil {
			return err
		}
		if err := cmp.Or(copyKeys(own, shared, prefix), m.release(own, false)); err != nil {
			return err
		}
	}

	return shared.guard.Run(shared.pebble.Flush)
}

// copyKeys replaces the keys with a prefix in one database by all keys of another. The position
// goes last, so that an incomplete copy has none.
func copyKeys(from, to *engine, prefix []byte) error {
	position, err := from.position(nil)
	if err == nil {
		err = to.guard.Run(func() error { return to.clear(prefix) })
	}

	// A source without a position is itself incomplete, so nothing of it is copied.
	for next := firstKey; next != nil && position != nil && err == nil; {
		b := newBatch(new(pebble.Batch), prefix)
		next, err = pebbledb.Query(from.guard, func() (rest []byte, _ error) {
			r := Reader{from: from.pebble}
			r.Scan(next, nil, func(key, value []byte) bool {
				if b.writes.Len() >= chunkBytes {
					rest = append(rest, key...)
					return false
				}
				b.Set(key, value)
				return true
			})

			if rest == nil {
				b.Set(positionKey, position)
			}
			return rest, errors.Join(r.err, b.err)
		})
		if err == nil {
			err = to.guard.Run(func() error { return to.apply(b.writes) })
		}
	}
	return err
}
