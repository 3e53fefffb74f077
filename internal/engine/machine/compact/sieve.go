package compact

import (
	"context"
	"encoding/binary"
	"errors"

	"github.com/stelelog/stele/storage"
)

// Every pass copies all records that it keeps. If it deduplicated only as many keys as fit in
// memory, the bytes copied would grow with the square of the number of keys. A sieve instead
// scans the log once for each slice of the key space, and keeps one bit per record.
const (
	// Limits on the records that a multi-scan search (sieve) covers, in multiples of Limits.Keys.
	// The limit on uncompacted records bounds the number of scans. The limit on compacted ones
	// keeps their bitmap within half the size of the key map.
	maxDirtyPerKey = 32
	maxCleanPerKey = 256

	keySpace = 1 << 32
)

var errNoSieve = errors.New("compact: too many records for one pass")

// marks is a bitmap with one bit for each record of a range, in order. The bit is set if a later
// record has the same key.
type marks struct {
	bits []uint64
	next int // index of the bit that take returns next
}

func (m *marks) set(i int) {
	for len(m.bits) <= i/64 {
		m.bits = append(m.bits, 0)
	}
	m.bits[i/64] |= 1 << (i % 64)
}

func (m *marks) take() bool {
	i := m.next
	m.next++
	return i/64 < len(m.bits) && m.bits[i/64]&(1<<(i%64)) != 0
}

// A sieve finds the records that a later one with the same key supersedes, when the keys do not all
// fit in memory. It scans the log once for each slice of the key hash space.
type sieve struct {
	Limits
	log          Log
	dirtyRange   Range
	resume       storage.Offset // where copying begins
	clean, dirty marks          // for the records below dirtyRange, and in it
	latest       map[digest]int // index of the last record of each key in the current hash slice
}

// superseded reports whether a later record has r's key. It must be called once for each record
// from s.resume on, in order.
func (s *sieve) superseded(r Record) bool {
	if r.Offset < s.dirtyRange.From {
		return s.clean.take()
	}
	return s.dirty.take()
}

// fill sets the bits of all superseded records, and may shorten s.dirtyRange. width is a guess at
// the size of a range of key hashes whose keys fit in memory.
func (s *sieve) fill(ctx context.Context, width uint64) error {
	s.latest = map[digest]int{}
	defer func() { s.latest = nil }()

	for low := uint64(0); low < keySpace; {
		width = min(max(width, 1), keySpace-low)
		fits, err := s.markDirty(ctx, low, width)
		if err == nil && fits {
			err = s.markClean(ctx)
		}

		switch {
		case err != nil:
			return err
		case !fits:
			width /= 2
		default:
			low += width

			// Aim at a map that is 95% full in the next scan.
			width = uint64(float64(width) * min(0.95*float64(s.Keys)/float64(len(s.latest)), 16))
		}
	}
	return nil
}

// markDirty sets the bits of the superseded records in s.dirtyRange whose keys hash to [low,
// low+width). It reports whether those keys fit in memory.
func (s *sieve) markDirty(ctx context.Context, low, width uint64) (fits bool, err error) {
	clear(s.latest)
	fits = true
	n := 0
	err = s.log.Scan(ctx, s.dirtyRange, func(r Record) bool {
		if n/maxDirtyPerKey >= s.Keys {
			s.dirtyRange.To = r.Offset
			return false
		}

		n++
		if r.Offset < s.resume {
			s.dirty.next = n
		}

		if r.Key == nil {
			return true
		}
		key := digestOf(r.Key)
		// The subtraction wraps around for a hash below low, so one comparison checks both bounds.
		if uint64(binary.BigEndian.Uint32(key[:]))-low >= width {
			return true
		}

		if previous, known := s.latest[key]; known {
			s.dirty.set(previous)
		} else if fits = len(s.latest) < s.Keys || width == 1; !fits {
			return false
		}
		s.latest[key] = n - 1
		return true
	})
	return fits, err
}

// markClean marks as superseded the already compacted records whose keys are in s.latest.
func (s *sieve) markClean(ctx context.Context) error {
	n := 0
	err := s.log.Scan(ctx, Range{s.dirtyRange.In, min(s.resume, s.dirtyRange.From), s.dirtyRange.From}, func(r Record) bool {
		if _, known := s.latest[digestOf(r.Key)]; known && r.Key != nil {
			s.clean.set(n)
		}
		n++
		return n/maxCleanPerKey < s.Keys
	})
	if err == nil && n/maxCleanPerKey >= s.Keys {
		return errNoSieve
	}
	return err
}
