package storage

import (
	"bufio"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/disk/fsync"
)

// A staged log can outlast a restart without any record of it. Its reset ID follows from the replica's
// state, so its directory can be found, and its frames verify themselves.
//
// Valid frames may still belong to a history that a forced recovery has discarded. The last one is
// therefore copied again. If its index and term are unchanged, so are all entries before it.

// resumableReset returns the ID of the log that ResumeLog stages for a replica.
func resumableReset(st ReplicaState) uint64 {
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %d", uint64(st.Replica), st.Log.Reset))
	return binary.LittleEndian.Uint64(sum[:]) | 1
}

// A keptCopy is a log that an earlier process staged with ResumeLog, and that OpenLog has left in place.
type keptCopy struct {
	dir  string
	last Index // the replica's last entry at that time, applied or not
}

// dropCopyIfNeedless removes the kept copy once the log has gained an entry. A replica that needs a copy gains
// none, so raft is catching it up instead. l.writing must be held.
func (l *Log) dropCopyIfNeedless() {
	kept := l.keptCopy
	if kept == nil || l.writer.pos.LastIndex <= kept.last {
		return
	}
	l.keptCopy = nil

	// The registration keeps ResumeLog away from the files. If it fails, a resumed copy owns them.
	staged := &StagedLog{log: &Log{
		logs:    l.logs,
		group:   l.group,
		replica: l.replica,
		rel:     l.rel,
		dir:     kept.dir,
		buffer:  logBuffer{pool: &l.logs.pool},
	}}
	if l.logs.registerStaged(staged.log) == nil {
		_ = staged.Abandon() // a new copy may reuse the name, so a failure is left to the next open
	}
}

// ResumeLog is like StageLog, but chooses the reset ID, and continues the log that an earlier process
// staged with it. That is kept until the replica's own log gains an entry.
//
// It reads the entries from start up to last, and keeps those that it can verify; see StagedLog.Next. They are
// durable on return. The first Append fails the log if its frames belong to another history.
//
// progress is called with the bytes verified so far. Its error ends the call and leaves the files as they are.
func (s *Store) ResumeLog(st ReplicaState, start LogStart, last Index, progress func(bytes int64) error) (*StagedLog, error) {
	g, err := s.logs.stage(st, resumableReset(st), start, true)
	if err != nil {
		return nil, fmt.Errorf("storage: stage a log of %v: %w", st.Replica, err)
	}
	g.reserve = s.reserve

	l := g.log
	scan := stageScan{
		log:      l,
		last:     last,
		progress: progress,
		end:      l.Position(),
		kept:     l.Position(),
	}
	names, err := listSorted(l.logs.fs, l.dir)
	if isMissing(err) {
		return g, nil
	}
	if err == nil {
		err = scan.run(names)
	}
	if err != nil {
		l.abandon()
		l.logs.unstage(l.replica, l.dir)
		return nil, fmt.Errorf("storage: resume a log of %v: %w", st.Replica, err)
	}

	if err := g.adopt(names, scan.kept); err != nil {
		// After a failed sync, the files may read well and yet never reach the disk.
		return nil, errors.Join(fmt.Errorf("storage: resume a log of %v: %w", st.Replica, err), g.Abandon())
	}
	if scan.kept.Exists {
		g.overlap = &scan.header
	}
	return g, nil
}

// A stageScan finds the valid frames at the start of a staged log.
type stageScan struct {
	log      *Log
	last     Index
	progress func(int64) error

	end    LogPosition       // after the last valid frame
	kept   LogPosition       // before it
	header [frameHeader]byte // of that frame
	bytes  int64
}

// run scans the segments among the sorted names. Its only errors are those of s.progress.
func (s *stageScan) run(names []string) error {
	for _, name := range names {
		index, offset, ok := parseSegmentName(name)
		if !ok || index <= s.end.StartIndex {
			continue // the sender has trimmed it meanwhile
		}
		if index != s.end.LastIndex+1 || offset != s.end.NextOffset {
			break
		}
		if whole, err := s.segment(name); !whole {
			return err
		}
	}
	return nil
}

// segment scans the next segment, and reports whether it has nothing but valid frames. What cannot be read
// is copied again, like what is corrupt.
func (s *stageScan) segment(name string) (whole bool, _ error) {
	fs := s.log.logs.fs
	file, err := fs.Open(fs.PathJoin(s.log.dir, name))
	if err != nil {
		return false, nil
	}
	defer file.Close()

	r := bufio.NewReaderSize(file, 256<<10)
	first := waypoint{index: s.end.LastIndex + 1, offset: s.end.NextOffset, termBefore: s.end.LastTerm}
	var frame []byte
	for at := first; at.index <= s.last; {
		if frame, err = readWholeFrame(r, s.log.group, frame); err != nil {
			return err == io.EOF, nil
		}
		f, size, err := nextFrame(frame, s.log.group, at)
		if err != nil {
			return false, nil
		}
		at = at.advance(&f, size)

		s.accept(first, at, frame)
		if err := s.progress(s.bytes); err != nil {
			return false, err
		}
	}
	return false, nil
}

// accept notes a valid frame that ends at end, in the segment that begins at first.
func (s *stageScan) accept(first, end waypoint, frame []byte) {
	s.kept = s.end
	s.bytes += int64(len(frame))
	copy(s.header[:], frame)

	s.end.Exists = true
	s.end.SegIndex = first.index
	s.end.SegOffset = first.offset
	s.end.SegBytes = end.pos
	s.end.LastIndex = end.index - 1
	s.end.LastTerm = end.termBefore
	s.end.NextOffset = end.offset
}

// readWholeFrame reads a frame into the memory of buf. It returns io.EOF only between frames.
func readWholeFrame(r *bufio.Reader, g GroupID, buf []byte) ([]byte, error) {
	header, err := r.Peek(frameHeader)
	if len(header) == 0 {
		return buf, err
	}
	_, size, err := decodeHeader(header, g)
	if err != nil {
		return buf, err
	}

	buf = slices.Grow(buf[:0], frameHeader+size)[:frameHeader+size]
	_, err = io.ReadFull(r, buf)
	return buf, err
}

// adopt makes the files with the given names a durable log that ends at pos.
func (g *StagedLog) adopt(names []string, pos LogPosition) error {
	l := g.log
	fs := l.logs.fs

	var segments []string
	for _, name := range names {
		path := fs.PathJoin(l.dir, name)
		stem, isIndex := strings.CutSuffix(name, indexSuffix)
		if isIndex {
			name = stem + segmentSuffix
		}

		if index, _, ok := parseSegmentName(name); !ok || index <= pos.StartIndex || index > pos.SegIndex {
			if err := fs.RemoveAll(path); err != nil {
				return err
			}
		} else if !isIndex {
			segments = append(segments, path)
		}
	}
	if _, err := l.truncateTo(pos); err != nil {
		return err
	}
	g.next = l.writer.next()

	// A process that was killed may have left its writes in the page cache.
	for _, path := range segments {
		f, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
		if err != nil {
			return err
		}
		if err := errors.Join(f.Sync(), f.Close()); err != nil {
			return err
		}
	}
	if err := fsync.Dir(fs, l.dir); err != nil {
		return err
	}
	return l.logs.nameDurable(l.dir)
}
