package storage

import (
	"fmt"
	"slices"
)

// Trim drops whole segments from the start of the log if the entries up to upTo exceed limit
// bytes. It keeps at least keep bytes of those entries, and always the active segment. Dropped
// entries become unreadable and StartIndex advances, so the caller must no longer need entries
// up to upTo. Trim must not be called concurrently with itself or Append.
//
// The files are deleted once both copies of the checkpoint table have the new start, so that
// either copy can be recovered.
func (l *Log) Trim(upTo Index, limit, keep int64) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	if err := l.failed(); err != nil {
		return err
	}

	segments := l.mu.segments // only the holder of writing changes the list
	whole, sizes, err := l.sizesUpTo(segments, upTo)
	if err != nil {
		return fmt.Errorf("storage: trim %s: %w", l.dir, err)
	}
	n := trimCount(sizes, whole, limit, keep)
	if n == 0 {
		return nil
	}

	start := segments[n].first
	if start.termBefore, err = l.Term(start.index - 1); err != nil {
		return fmt.Errorf("storage: trim %s: %w", l.dir, err)
	}
	l.dropSegments(n, start)
	return nil
}

// sizesUpTo returns the number of sealed segments with no entry above upTo, and their sizes,
// followed by the active segment's size if it also qualifies.
func (l *Log) sizesUpTo(segments []*segment, upTo Index) (whole int, sizes []int64, err error) {
	for whole+1 < len(segments) && segments[whole+1].first.index <= upTo+1 {
		size, err := segments[whole].sealedSize()
		if err != nil {
			return 0, nil, err
		}
		sizes = append(sizes, size)
		whole++
	}

	if pos := &l.writer.pos; whole+1 == len(segments) && pos.LastIndex <= upTo {
		sizes = append(sizes, pos.SegBytes)
	}
	return whole, sizes, nil
}

// trimCount returns how many of the sealed segments to drop.
func trimCount(sizes []int64, whole int, limit, keep int64) (n int) {
	total := int64(0)
	for _, s := range sizes {
		total += s
	}
	if total <= limit {
		return 0
	}

	for n < whole && total-sizes[n] >= keep {
		total -= sizes[n]
		n++
	}
	return n
}

// TrimTo drops the sealed segments that have no entry above start.Index and returns their total
// size. start comes from SegmentStart on any replica. Replicas with the same segment size drop
// the same segments without reading them, so they may be corrupt. If no segment begins at
// start, TrimTo stops at the previous boundary and must look up its term. A start before the
// log's own has no effect. See Trim for concurrency and file deletion.
func (l *Log) TrimTo(start LogStart) (removed int64, err error) {
	l.writing.Lock()
	defer l.writing.Unlock()
	if err := l.failed(); err != nil {
		return 0, err
	}

	segments := l.mu.segments
	n := 0
	for n+1 < len(segments) && segments[n+1].first.index <= start.Index+1 {
		n++
	}
	if n == 0 {
		return 0, nil
	}

	first := segments[n].first
	switch {
	case first.index != start.Index+1:
		if first.termBefore, err = l.Term(first.index - 1); err != nil {
			return 0, fmt.Errorf("storage: trim %s: %w", l.dir, err)
		}
	case first.offset != start.Offset:
		return 0, fmt.Errorf("storage: trim %s: entry %d has offset %d, not %d", l.dir, first.index, first.offset, start.Offset)
	default:
		first.termBefore = start.Term
	}

	for _, s := range segments[:n] {
		if size, err := s.sealedSize(); err == nil { // a missing file counts as empty
			removed += size
		}
	}
	l.dropSegments(n, first)
	return removed, nil
}

// dropSegments makes segment n the first of the log. The caller holds writing.
func (l *Log) dropSegments(n int, start waypoint) {
	pos := &l.writer.pos
	pos.StartIndex = start.index - 1
	pos.StartTerm = start.termBefore

	l.mu.Lock()
	defer l.mu.Unlock()
	l.logs.trimmed.Add(int64(n))
	l.mu.trimmed = append(l.mu.trimmed, l.mu.segments[:n]...)
	l.mu.segments = slices.Clone(l.mu.segments[n:])
	l.mu.start = start
	l.mu.pos = *pos
}

// SegmentInfo describes a segment of a log.
type SegmentInfo struct {
	First  Index  // its first entry
	Offset Offset // of its first record, or of the next one if it has none
	Bytes  int64
}

// Segments returns the log's segments, oldest first. The last is the active one. Bytes is 0 for
// a segment whose size cannot be read. It is safe for concurrent use.
func (l *Log) Segments() ([]SegmentInfo, error) {
	v, err := l.view()
	if err != nil {
		return nil, err
	}

	all := make([]SegmentInfo, len(v.segments))
	for i, s := range v.segments {
		all[i] = SegmentInfo{First: s.first.index, Offset: s.first.offset, Bytes: v.pos.SegBytes}
		if i+1 < len(v.segments) {
			if all[i].Bytes, err = s.sealedSize(); err != nil {
				all[i].Bytes = 0
			}
		}
	}
	return all, nil
}

// SegmentStart returns the start that the log would have if s were its first segment. Errors
// are as for Term. It is safe for concurrent use.
func (l *Log) SegmentStart(s SegmentInfo) (LogStart, error) {
	term, err := l.Term(s.First - 1)
	return LogStart{Index: s.First - 1, Term: term, Offset: s.Offset}, err
}

// sealedSize returns the size of a segment that is no longer written.
func (s *segment) sealedSize() (int64, error) {
	if size := s.size.Load(); size >= 0 {
		return size, nil
	}
	info, err := s.log.logs.fs.Stat(s.path)
	if err != nil {
		return 0, err
	}
	s.size.Store(info.Size())
	return info.Size(), nil
}

// TrimmedBytes returns the total size of the trimmed segments of open logs that await deletion.
// They are deleted after two checkpoints. It is safe for concurrent use.
func (s *Store) TrimmedBytes() (bytes int64) {
	if s.logs.trimmed.Load() == 0 {
		return 0
	}

	for _, l := range s.logs.allOpen() {
		l.mu.RLock()
		for _, g := range l.mu.trimmed {
			bytes += max(g.size.Load(), 0)
		}
		l.mu.RUnlock()
	}
	return bytes
}

// dropTrimmed removes the files of trimmed segments at or below start.
func (l *Log) dropTrimmed(start Index) {
	l.mu.Lock()
	n := 0
	for n < len(l.mu.trimmed) && l.mu.trimmed[n].first.index <= start {
		n++
	}
	drop := l.mu.trimmed[:n]
	l.logs.trimmed.Add(-int64(n))
	l.mu.trimmed = slices.Clone(l.mu.trimmed[n:])
	l.mu.Unlock()

	if n == 0 {
		return
	}

	unverified := l.verifyMarker()
	for _, s := range drop {
		l.logs.files.retire(s)
		err := unverified
		if err == nil {
			err = s.removeFiles()
		}
		l.noteRemoval(s.path, err, s.removeFiles)
	}
}

// removeFiles removes a trimmed segment. Its index goes first, because the next open looks only for segments.
func (s *segment) removeFiles() error {
	fs := s.log.logs.fs
	if err := fs.Remove(s.indexPath()); err != nil && !isMissing(err) {
		return err
	}
	return fs.Remove(s.path)
}

// noteRemoval takes the result of removing an obsolete file, and has remove repeated if that failed.
func (l *Log) noteRemoval(path string, err error, remove func() error) {
	l.logs.leftovers.Note(path, err, func() error {
		if l.abandoned.Load() || l.foreign.Load() != nil {
			return nil // the path may belong to another log by now
		}
		if err := l.verifyMarker(); err != nil {
			return err
		}
		return remove()
	})
}
