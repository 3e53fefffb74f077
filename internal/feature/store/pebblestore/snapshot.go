package pebblestore

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/disk/pebbledb"
)

// A snapshot holds the store's keys in order. Package rsm adds checksums. Lengths are uvarints.
//
//	version(1) | { key length | key | value length | value }... | 0
const snapshotVersion = 1

const (
	// chunkBytes is how much of a snapshot is read at once.
	chunkBytes = 256 << 10
	// maxField bounds the keys and values of a snapshot. No command is as large.
	maxField = 32 << 20
)

var errMalformed = errors.New("store: malformed snapshot")

type snapshot struct {
	guard  *pebbledb.Guard
	state  *pebble.Snapshot
	prefix []byte
}

// Snapshot captures the committed state. The caller must close the result.
func (db *DB) Snapshot() (io.WriterTo, error) {
	return pebbledb.Query(db.engine.guard, func() (io.WriterTo, error) {
		state, err := db.capture()
		return snapshot{db.engine.guard, state, db.prefix}, err
	})
}

func (s snapshot) Close() error { return s.guard.Run(s.state.Close) }

// WriteTo writes the snapshot. It calls w outside s.guard, whose calls may outlive a database
// failure, so that w is not used after WriteTo returns.
func (s snapshot) WriteTo(w io.Writer) (written int64, _ error) {
	next := firstKey
	for chunk := []byte{snapshotVersion}; next != nil; chunk = chunk[:0] {
		err := s.guard.Run(func() error {
			r := Reader{from: s.state, prefix: s.prefix}
			first := next
			next = nil
			r.Scan(first, nil, func(key, value []byte) bool {
				if len(chunk) >= chunkBytes {
					next = slices.Clone(key)
					return false
				}
				chunk = codec.AppendBytes(codec.AppendBytes(chunk, key), value)
				return true
			})
			return r.err
		})
		if err != nil {
			return written, err
		}

		if next == nil {
			chunk = append(chunk, 0) // an empty key ends the snapshot
		}
		n, err := w.Write(chunk)
		written += int64(n)
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

// Restore replaces the state with a snapshot. The database has no position until the next
// Commit, and Open empties a store without one.
func (db *DB) Restore(from io.Reader) error {
	empty := func() error {
		db.discard()
		db.gaps.forget()
		return db.generation.write(func() error { return db.engine.clear(db.prefix) })
	}
	if err := db.update(empty); err != nil {
		return err
	}

	r, err := openSnapshot(from)
	if err != nil {
		return err
	}

	var key, value []byte
	for done := false; !done; {
		b := newBatch(new(pebble.Batch), db.prefix)
		for b.writes.Len() < chunkBytes {
			var err error
			if key, err = readField(r, key); err != nil {
				return err
			}
			if done = len(key) == 0; done {
				break
			}
			if key[0] == 0 {
				return fmt.Errorf("%w: reserved key", errMalformed)
			}

			if value, err = readField(r, value); err != nil {
				return err
			}
			b.Set(key, value)
			if b.err != nil {
				return b.err
			}
		}

		if err := db.update(func() error { return db.apply(b) }); err != nil {
			return err
		}
	}
	return nil
}

// SnapshotKeys calls yield with the keys of a snapshot, in order, until that returns false. A key is valid only
// during the call.
func SnapshotKeys(from io.Reader, yield func(key []byte) bool) error {
	r, err := openSnapshot(from)
	var key, value []byte
	for err == nil {
		if key, err = readField(r, key); err != nil || len(key) == 0 || !yield(key) {
			break
		}
		value, err = readField(r, value)
	}
	return err
}

// openSnapshot checks the version of a snapshot, and returns a reader of its fields.
func openSnapshot(from io.Reader) (*bufio.Reader, error) {
	r := bufio.NewReader(from)
	version, err := r.ReadByte()
	if err == nil && version != snapshotVersion {
		err = fmt.Errorf("%w: version %d", errMalformed, version)
	}
	return r, err
}

// readField reads a key or value into the memory of buf.
func readField(r *bufio.Reader, buf []byte) ([]byte, error) {
	n, err := binary.ReadUvarint(r)
	if err == nil && n > maxField {
		return nil, fmt.Errorf("%w: field of %d bytes", errMalformed, n)
	}
	if err == nil {
		buf = slices.Grow(buf[:0], int(n))[:n]
		_, err = io.ReadFull(r, buf)
	}
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return buf, err
}
