package metastore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/cockroachdb/pebble/v2"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
)

// Chunk kinds of a snapshot, and of the request and response that precede it on a stream.
const (
	chunkHeader   byte = 1
	chunkPairs    byte = 2
	chunkEnd      byte = 3
	chunkRequest  byte = 4
	chunkResponse byte = 5
)

const (
	chunkTarget = 64 << 10 // a chunk ends once it has this many bytes
	maxChunk    = chunkTarget + maxCommandBytes + 1<<16
)

// errSnapshotOld rejects a snapshot that is not ahead of the state.
var errSnapshotOld = raftlog.Refused(errors.New("metastore: the snapshot is not ahead of the state"))

// errStopScan ends a scan early.
var errStopScan = errors.New("metastore: stop scan")

// source is the state at one applied index, pinned by a Pebble snapshot. While it is open, the
// database retains overwritten data.
type source struct {
	db         *database
	held       io.Closer // see snapshotOf
	generation uint32
	format     format
	at         applied
}

// snapshotOf returns the snapshot that s holds. It is no field or method, for the reason given at
// engineOf.
func snapshotOf(s *source) *pebble.Snapshot { return s.held.(*pebble.Snapshot) }

// source pins the current state. It may run concurrently with Apply, and excludes later
// changes.
func (m *machine) source() (*source, error) { return query(m.db, m.sourceInRun) }

// sourceInRun is like source for a caller that is inside database.run.
func (m *machine) sourceInRun() (*source, error) {
	var s *source
	for s == nil {
		// An old copy of the state is deleted only after the current copy's number (generation)
		// changes. If that number is unchanged, the Pebble snapshot is complete.
		g := m.db.generation()
		held := engineOf(m.db).NewSnapshot()
		if m.db.generation() == g {
			s = &source{db: m.db, held: held, generation: g}
		} else if err := held.Close(); err != nil {
			return nil, err
		}
	}

	t := newTx(stateView{snapshotOf(s), s.generation})
	var ok bool
	s.at, ok = t.applied()
	if !ok && t.err == nil {
		t.err = raftlog.Retry(errors.New("metastore: the state is empty"))
	}
	s.format = t.format()
	if t.err != nil {
		return nil, errors.Join(t.err, s.held.Close())
	}
	return s, nil
}

func (s *source) close() error { return s.db.run(s.held.Close) }

// chunk is an encoded run of key-value pairs.
type chunk struct {
	body  []byte
	pairs uint64
	last  []byte // last key
}

// next returns the chunk that follows the given key, or the first chunk if the key is nil. At
// the end, the chunk is empty.
func (s *source) next(afterKey []byte) (*chunk, error) {
	c := &chunk{last: bytes.Clone(afterKey)}
	return query(s.db, func() (*chunk, error) {
		first := stateKey(s.generation, c.last)
		if c.last != nil {
			first = append(first, 0) // the smallest key after c.last
		}

		err := scanRange(snapshotOf(s), first, prefixEnd(stateKey(s.generation, nil)), func(key, value []byte) error {
			if inHeader(key) {
				return nil
			}
			c.body = codec.AppendBytes(codec.AppendBytes(c.body, string(key)), string(value))
			c.pairs++
			c.last = append(c.last[:0], key...)
			if len(c.body) >= chunkTarget {
				return errStopScan
			}
			return nil
		})
		if err == errStopScan {
			err = nil
		}
		return c, err
	})
}

// write sends the keys greater than the given one as a snapshot, calling pace before each chunk.
// It sends keys and values instead of Pebble's files, so that different builds can exchange
// snapshots.
func (s *source) write(out *chunkWriter, afterKey []byte, pace func(bytes int) error) error {
	out.header(s.format, s.at)
	for pairs := uint64(0); out.err == nil; {
		c, err := s.next(afterKey)
		if err != nil {
			return err
		}
		if c.pairs == 0 {
			out.write(chunkEnd, appendUint(nil, pairs))
			break
		}

		if err := pace(len(c.body)); err != nil {
			return err
		}
		out.write(chunkPairs, c.body)
		afterKey = c.last
		pairs += c.pairs
	}
	return out.err
}

// inHeader reports whether key is sent in the snapshot header instead of a chunk.
func inHeader(key []byte) bool { return key[0] == tableApplied || key[0] == tableFormat }

// chunkWriter writes numbered, checksummed chunks. After an error it does nothing.
type chunkWriter struct {
	w   io.Writer
	n   uint32
	err error
}

func (c *chunkWriter) write(kind byte, body []byte) {
	if c.err != nil {
		return
	}

	b := binary.BigEndian.AppendUint32(nil, uint32(1+len(body)))
	b = binary.BigEndian.AppendUint32(b, chunkSum(c.n, kind, body))
	b = append(append(b, kind), body...)
	c.n++
	if _, err := c.w.Write(b); err != nil {
		c.err = fmt.Errorf("metastore: write snapshot: %w", err)
	}
}

func (c *chunkWriter) header(f format, at applied) {
	body := append(appendUint(nil, snapshotVersion), f.encode()...)
	c.write(chunkHeader, append(body, at.encode()...))
}

func chunkSum(n uint32, kind byte, body []byte) uint32 {
	sum := codec.Checksum(append(binary.BigEndian.AppendUint32(nil, n), kind))
	return codec.UpdateChecksum(sum, body)
}

// chunkReader reads what chunkWriter wrote.
type chunkReader struct {
	r io.Reader
	n uint32
}

func (c *chunkReader) read() (kind byte, body []byte, err error) {
	var head [8]byte
	if _, err := io.ReadFull(c.r, head[:]); err != nil {
		return 0, nil, interrupted(err)
	}
	length := binary.BigEndian.Uint32(head[:])
	if length == 0 || length > maxChunk {
		return 0, nil, fmt.Errorf("%w: snapshot chunk of %d bytes", errMalformed, length)
	}

	// Grow the buffer as data arrives instead of trusting length.
	var b bytes.Buffer
	if _, err := io.CopyN(&b, c.r, int64(length)); err != nil {
		return 0, nil, interrupted(err)
	}

	kind = b.Bytes()[0]
	body = b.Bytes()[1:]
	if chunkSum(c.n, kind, body) != binary.BigEndian.Uint32(head[4:]) {
		return 0, nil, fmt.Errorf("%w: checksum of snapshot chunk %d", errMalformed, c.n)
	}
	c.n++
	return kind, body, nil
}

// errInterrupted means that a snapshot transfer ended early and can be resumed.
var errInterrupted = errors.New("metastore: snapshot transfer interrupted")

func interrupted(err error) error {
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return fmt.Errorf("%w: %w", errInterrupted, err)
}

// readState reads and verifies a snapshot, and calls put for each pair in ascending order. If
// the transfer is resumed, header returns the last key already received, and all keys must
// follow it.
func readState(in *chunkReader, header func(format, applied) (last []byte, err error), put func(key, value []byte) error) error {
	kind, body, err := in.read()
	if err != nil {
		return err
	}
	if kind != chunkHeader {
		return fmt.Errorf("%w: snapshot without a header", errMalformed)
	}

	d := newDecoder(body)
	if v := d.Uvarint(); d.Err() == nil && v > snapshotVersion {
		return &NewerStateError{"snapshot version", v, snapshotVersion}
	}
	f := d.format()
	if err := f.check(NewestCommand); d.Err() == nil && err != nil {
		return err // a newer layout may encode the rest differently
	}
	at := d.applied()
	if err := d.End(); err != nil {
		return err
	}

	last, err := header(f, at)
	if err != nil {
		return err
	}
	return readPairs(in, bytes.Clone(last), put)
}

func readPairs(in *chunkReader, last []byte, put func(key, value []byte) error) error {
	var pairs uint64
	for {
		kind, body, err := in.read()
		if err != nil {
			return err
		}

		d := newDecoder(body)
		if kind == chunkEnd {
			if n := d.Uvarint(); d.Err() == nil && n != pairs {
				d.Failf("end marker counts %d pairs, but %d were received", n, pairs)
			}
			return d.End()
		}
		if kind != chunkPairs {
			return fmt.Errorf("%w: snapshot chunk of kind %d", errMalformed, kind)
		}

		for d.Err() == nil && d.Len() > 0 {
			key := d.Bytes(maxChunk)
			value := d.Bytes(maxChunk)
			if d.Err() == nil && (len(key) == 0 || bytes.Compare(last, key) >= 0 || inHeader(key)) {
				d.Failf("key %q follows %q", key, last)
			}
			if d.Err() != nil {
				break
			}

			if err := put(key, value); err != nil {
				return err
			}
			last = append(last[:0], key...)
			pairs++
		}
		if d.Err() != nil {
			return d.Err()
		}
	}
}
