package storage

import (
	"errors"
	"fmt"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/disk/fsync"
)

// truncateTo truncates the log at pos: it removes later segments and snapshots and shortens the last
// segment. It inspects only names and sizes, and returns the names it found.
func (l *Log) truncateTo(pos LogPosition) (names []string, err error) {
	if err := checkPosition(pos); err != nil {
		return nil, fmt.Errorf("storage: log of %v: %w", l.replica, err)
	}

	names, err = listSorted(l.logs.fs, l.dir)
	if err != nil && !isMissing(err) {
		return nil, fmt.Errorf("storage: list %s: %w", l.dir, err)
	}
	if isMissing(err) && (pos.Exists || pos.AuxIndex != 0) {
		return nil, lostError(l.dir, "the log's directory is missing", err)
	}
	if pos.Exists && onlyStaged(names) {
		return nil, lostError(l.dir, "its files are missing and the replacement copy is incomplete", nil)
	}

	plan, err := planTruncation(names, pos)
	if err != nil {
		return nil, &DamageError{Path: l.dir, Reason: err.Error()}
	}
	if pos.Exists {
		// Only the first segment's name records the start offset, so it cannot be repaired.
		if first := plan.segments[0].index; first != pos.StartIndex+1 {
			return nil, lostError(l.dir, fmt.Sprintf("the first segment begins with entry %d, not %d", first, pos.StartIndex+1), nil)
		}
		if err := l.truncateActive(pos); err != nil {
			return nil, err
		}
	}

	for _, name := range plan.remove {
		if err := l.logs.fs.Remove(l.logs.fs.PathJoin(l.dir, name)); err != nil {
			return nil, fmt.Errorf("storage: truncate log: %w", err)
		}
	}

	l.begin(pos, plan)
	return names, nil
}

// onlyStaged reports whether a directory has a pending copy of another replica's log but no
// segments of its own, as after an interrupted attempt to replace a lost log.
func onlyStaged(names []string) (staged bool) {
	for _, name := range names {
		if _, _, ok := parseSegmentName(name); ok {
			return false
		}
		staged = staged || strings.HasSuffix(name, resetSuffix)
	}
	return staged
}

// padActive extends the active segment with zeros to its expected size.
func (l *Log) padActive(pos LogPosition) error {
	names, err := l.logs.fs.List(l.dir)
	if !pos.Exists || isMissing(err) || onlyStaged(names) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("storage: open log: %w", err)
	}

	path := l.logs.fs.PathJoin(l.dir, segmentName(pos.SegIndex, pos.SegOffset))
	f, err := l.logs.fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return fmt.Errorf("storage: open log: %w", err)
	}

	info, err := f.Stat()
	if err == nil && info.Size() < pos.SegBytes {
		err = l.logs.fs.Truncate(path, pos.SegBytes)
	}
	if err == nil {
		err = f.Sync()
	}
	err = errors.Join(err, f.Close())
	if err == nil {
		err = fsync.Dir(l.logs.fs, l.dir)
	}
	if err != nil {
		return fmt.Errorf("storage: open log: %w", err)
	}
	return nil
}

// truncateActive truncates the last segment.
func (l *Log) truncateActive(pos LogPosition) error {
	path := l.logs.fs.PathJoin(l.dir, segmentName(pos.SegIndex, pos.SegOffset))
	info, err := l.logs.fs.Stat(path)
	if err != nil {
		return fmt.Errorf("storage: open log: %w", err)
	}
	if info.Size() < pos.SegBytes {
		return &DamageError{
			Path:   path,
			Offset: info.Size(),
			Reason: fmt.Sprintf("the file is %d bytes too short", pos.SegBytes-info.Size()),
		}
	}

	if info.Size() == pos.SegBytes {
		return nil
	}
	if err := l.logs.fs.Truncate(path, pos.SegBytes); err != nil {
		return fmt.Errorf("storage: truncate log: %w", err)
	}
	return nil
}

// begin sets the state of a log whose files are at pos.
func (l *Log) begin(pos LogPosition, plan truncationPlan) {
	l.mu.Lock() // a checkpoint can already find the log
	defer l.mu.Unlock()

	l.mu.start = waypoint{index: pos.StartIndex + 1, offset: pos.NextOffset, termBefore: pos.StartTerm}
	for i, first := range plan.segments {
		if i == 0 {
			first.termBefore = pos.StartTerm
			l.mu.start = first
		}
		last := i == len(plan.segments)-1
		s := newSegment(l, first, last)
		s.found = -1
		if last {
			end := waypoint{pos.LastIndex + 1, pos.NextOffset, pos.SegBytes, pos.LastTerm}
			s.found = pos.SegBytes
			s.written.Store(pos.SegBytes)
			s.synced.Store(pos.SegBytes)
			s.mu.points = append(s.mu.points, end)
		}
		l.mu.segments = append(l.mu.segments, s)
	}

	// A log may be opened again in the process that trimmed it, before both copies of the
	// checkpoint table have the new start; see Trim.
	l.logs.trimmed.Add(int64(len(plan.trimmed)))
	for _, first := range plan.trimmed {
		l.mu.trimmed = append(l.mu.trimmed, newSegment(l, first, false))
	}

	if !pos.Exists {
		pos.SegIndex = 0
		pos.SegOffset = 0
		pos.SegBytes = 0
	}
	l.hasDir.Store(pos.Exists)
	l.mu.pos = pos
	l.mu.newNames = len(plan.remove) > 0
	l.writer = writer{log: l, pos: pos}
}

// checkPosition rejects an inconsistent position.
func checkPosition(p LogPosition) error {
	ok := p.LastIndex >= p.StartIndex && p.LastTerm >= p.StartTerm && p.NextOffset >= 0 && p.AuxIndex <= p.LastIndex
	if p.Exists {
		ok = ok && p.SegIndex > p.StartIndex && p.SegIndex <= p.LastIndex &&
			p.SegOffset >= 0 && p.SegOffset <= p.NextOffset && p.SegBytes >= frameHeader
	} else {
		ok = ok && p.LastIndex == p.StartIndex
	}
	if !ok {
		return fmt.Errorf("invalid log position %+v", p)
	}
	return nil
}

// truncationPlan says what to do with the files of a log's directory.
type truncationPlan struct {
	segments []waypoint // to keep, oldest first
	trimmed  []waypoint // below the start; a copy of the checkpoint table may still need them
	remove   []string
}

// planTruncation decides from the sorted names which files belong to the log at pos. It ignores
// unrelated files.
func planTruncation(names []string, pos LogPosition) (truncationPlan, error) {
	var plan truncationPlan
	for _, name := range names {
		stem := strings.TrimSuffix(name, indexSuffix)
		if i, o, ok := parseSegmentName(name); ok {
			if pos.Exists && i > pos.StartIndex && i <= pos.SegIndex {
				plan.segments = append(plan.segments, waypoint{index: i, offset: o})
			} else if pos.Exists && i <= pos.StartIndex {
				plan.trimmed = append(plan.trimmed, waypoint{index: i, offset: o})
			} else {
				plan.remove = append(plan.remove, name)
			}
		} else if i, _, ok := parseSegmentName(stem + segmentSuffix); ok && stem != name {
			if !pos.Exists || i > pos.SegIndex {
				plan.remove = append(plan.remove, name)
			}
		} else if i, ok := parseAuxName(strings.TrimSuffix(name, tempSuffix)); ok {
			if i > pos.AuxIndex || strings.HasSuffix(name, tempSuffix) {
				plan.remove = append(plan.remove, name)
			}
		}
	}
	return plan, plan.check(pos)
}

// check compares the kept segments with pos. Names are zero-padded, so they sort by index.
func (plan *truncationPlan) check(pos LogPosition) error {
	if !pos.Exists {
		return nil
	}

	n := len(plan.segments)
	if n == 0 || plan.segments[n-1].index != pos.SegIndex || plan.segments[n-1].offset != pos.SegOffset {
		return fmt.Errorf("the segment %s is missing", segmentName(pos.SegIndex, pos.SegOffset))
	}

	for i := 1; i < n; i++ {
		prev := plan.segments[i-1]
		next := plan.segments[i]
		if prev.index >= next.index || prev.offset > next.offset {
			return fmt.Errorf("the segments of entries %d and %d overlap", prev.index, next.index)
		}
	}
	return nil
}
