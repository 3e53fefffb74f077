package storage

import (
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/disk/fsync"
)

// Appended frames reach their file in one of three ways. The journal has them
// until the next checkpoint, so the choice does not affect durability.
//
//   - Normally Append writes them to the page cache.
//   - They are held in memory if the log has no record yet, or if opening the file
//     is expensive. A full buffer, Sync or closing the store writes them.
//   - A busy log streams them: see log_stream.go.

const (
	// maxRecordless is how many bytes a log without records holds before it gets a
	// file. Each leader adds one empty frame.
	maxRecordless = 4 << 10
	// eagerFiles is the number of open files above which new ones are created lazily.
	eagerFiles = 256
)

// shouldHold reports whether to keep frames of the active segment s in memory.
func (w *writer) shouldHold(s *segment) bool {
	l := w.log
	if !strings.HasPrefix(l.rel, topicsDir+"/") || l.buffer.pool.limit == 0 {
		return false
	}
	return (!l.hasDir.Load() && w.pos.recordless()) || l.logs.files.costly(s)
}

// recordless reports whether the log is one short segment without records.
func (p *LogPosition) recordless() bool {
	return p.Exists && p.SegIndex == p.StartIndex+1 && p.NextOffset == p.SegOffset &&
		p.AuxIndex == 0 && p.SegBytes <= maxRecordless
}

// costly reports whether writing to s would evict another file, which may need a
// sync, or create one of many files.
func (h *handles) costly(s *segment) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	open := h.mu.used.Len()
	return s.handle == nil && (open >= h.max || (open >= eagerFiles && !s.log.hasDir.Load()))
}

// writeThrough empties the buffer and writes p. The caller holds writing.
func (l *Log) writeThrough(s *segment, pos int64, p []byte) error {
	if !l.buffer.empty() {
		if err := l.drain(); err != nil {
			return err
		}
	}
	return l.writeFile(s, pos, p, false)
}

// flush writes everything that was appended before the call.
func (l *Log) flush() error {
	if len(l.buffer.pending()) == 0 {
		return nil
	}
	l.flushing.Lock()
	defer l.flushing.Unlock()
	return l.writeBlocksLocked(l.buffer.pending())
}

// drain is like flush, but also releases the memory and the handle for direct I/O.
func (l *Log) drain() error {
	l.flushing.Lock()
	defer l.flushing.Unlock()
	err := l.writeBlocksLocked(l.buffer.pending())
	l.buffer.shrink(0)
	l.closeDirectLocked()
	return err
}

// writeBlocksLocked fails the log on error. Unwritten blocks stay readable.
func (l *Log) writeBlocksLocked(blocks []block) error {
	for _, k := range blocks {
		if err := l.failed(); err != nil {
			return err
		}
		p := k.unwritten()
		if err := l.writeFile(k.seg, k.end()-int64(len(p)), p, k.mem != nil); err != nil {
			return l.fail(fmt.Errorf("storage: write %s: %w", k.seg.path, err))
		}
	}

	l.buffer.shrink(int(l.stream.keep.Load()))
	return nil
}

// writeFile appends p to the file of s, creating it if necessary. It skips prewritten pages. If
// direct is true, the caller holds flushing.
func (l *Log) writeFile(s *segment, pos int64, p []byte, direct bool) error {
	if !l.hasDir.Load() {
		if err := l.makeDir(); err != nil {
			return err
		}
	}
	hd, err := l.logs.files.pinWriter(s)
	if err != nil {
		return err
	}
	defer l.logs.files.unpin(hd)

	f := retryFile{hd.file, l.logs.retrier}
	end := pos + int64(len(p))
	for rest := (span{pos, end}); rest.from < end; {
		var gap span
		gap, rest = l.prewrites.nextGap(rest)
		part := p[gap.from-pos : gap.to-pos]
		if direct {
			err = l.writeDirectLocked(s, f, part, gap.from)
		} else {
			err = writeFull(f, part, gap.from)
		}
		if err != nil {
			return err
		}
	}

	l.noteWrite(s, end)
	return nil
}

// holdsRecords reports whether there are unwritten frames that warrant a file.
func (l *Log) holdsRecords() bool {
	pos := l.Position()
	return len(l.buffer.pending()) > 0 && (l.hasDir.Load() || !pos.recordless())
}

// flushOpensFile reports whether the unwritten frames are for a file that is not open.
func (l *Log) flushOpensFile() bool {
	blocks := l.buffer.pending()
	files := l.logs.files
	files.mu.Lock()
	defer files.mu.Unlock()
	return len(blocks) > 0 && blocks[0].seg.handle == nil
}

// Sync makes the entries and state snapshots written before the call durable, including new
// directory entries up to the data directory. It is safe for concurrent use and does not block
// Append.
func (l *Log) Sync() error {
	l.syncing.Lock()
	defer l.syncing.Unlock()
	return l.syncLocked()
}

func (l *Log) syncLocked() error {
	if err := l.flush(); err != nil {
		return err
	}
	l.stream.load.Add(-l.stream.load.Load() / 2)

	l.mu.Lock()
	err := l.mu.err
	segments := slices.Clone(l.mu.unsynced)
	names := l.mu.newNames
	aux := l.mu.aux
	l.mu.newNames = false
	l.mu.aux = nil
	l.mu.Unlock()
	if err != nil {
		return err
	}

	if err := l.syncAll(segments, names, aux); err != nil {
		return l.fail(fmt.Errorf("storage: sync %s: %w", l.dir, err))
	}

	// A segment that was written during the sync stays on the list for the next one.
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.unsynced = slices.DeleteFunc(l.mu.unsynced, func(s *segment) bool { return !s.dirty() })
	return l.mu.err
}

func (l *Log) syncAll(segments []*segment, names bool, aux []Index) error {
	for _, s := range segments {
		if err := l.syncSegment(s); err != nil {
			return err
		}
	}
	for _, i := range aux {
		if err := l.commitAux(i); err != nil {
			return err
		}
	}

	if !names && len(aux) == 0 {
		return nil
	}
	if err := fsync.Dir(l.logs.retrying(), l.dir); err != nil {
		return err
	}

	// The names of the log's directory and its parents need to be synced only once.
	if l.named {
		return nil
	}
	dir := l.dir
	if l.linked.Load() {
		dir = l.logs.fs.PathDir(dir)
	}
	err := l.logs.syncNames(l.logs.retrying(), dir)
	l.named = err == nil
	l.linked.Store(l.named)
	return err
}

func (l *Log) syncSegment(s *segment) error {
	if !s.dirty() {
		return nil
	}
	hd, err := l.logs.files.pinWriter(s)
	if err != nil {
		return err
	}
	defer l.logs.files.unpin(hd)
	s.saveIndex()
	return s.syncFile(hd.file)
}
