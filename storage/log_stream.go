package storage

import (
	"io"
	"sync"
	"sync/atomic"
	"time"
)

// A busy log streams: Append copies frames into aligned blocks, and a goroutine
// writes each full block with direct I/O. Through the page cache the same bytes
// cost several times the CPU, and pile up until a checkpoint syncs them all at
// once and stalls the journal. Readers at the end of the log read the blocks.

const (
	// streamIdle is the pause in appends after which a log stops its background direct I/O.
	streamIdle = 200 * time.Millisecond
	// loadPerBlock is the ratio of a log's load (recently appended bytes) to its block size.
	// The loads of all logs add up to one or two journal files, which bounds the partly filled
	// blocks too.
	loadPerBlock = 12
	// While half of the buffer pool is free, logs use background direct I/O from 1/eagerFactor
	// of the usual threshold of recently appended bytes. They get blocks as large as at the
	// threshold: a direct write of less costs more than the buffered writes it replaces.
	eagerFactor = 6
)

// streamThreshold returns the number of recently appended bytes at which a log switches to
// background direct I/O.
func streamThreshold(journalSize int64) int64 { return min(768<<10, journalSize/16) }

// logStream is the state of a log's background writer.
type logStream struct {
	load   atomic.Int64 // bytes appended; halved by each Sync
	keep   atomic.Int64 // bytes of written blocks that are worth keeping for readers
	credit atomic.Int64 // bytes to write through the page cache; see noteLaggingRead
	exited sync.WaitGroup

	// Guarded by Log.flushing.
	direct    directWriter
	directSeg *segment // the segment that direct has open; counted in logSet.directFiles unless nil

	mu struct {
		sync.Mutex
		wake     chan struct{} // nil unless the goroutine is running
		appended bool          // since the goroutine last checked
	}
}

// shouldStream adds entries to the log's count of recently appended bytes, and reports whether
// to write them in the background with direct I/O.
func (l *Log) shouldStream(entries []LogEntry) bool {
	size := 0
	for i := range entries {
		size += frameHeader + len(entries[i].Data)
	}

	pool := l.buffer.pool
	load := l.stream.load.Add(int64(size))
	switch {
	case load < l.logs.streamAt/eagerFactor:
		return false
	case load < l.logs.streamAt:
		s := l.writer.active()
		return l.buffer.streaming() ||
			(s != nil && pool.used.Load()+pageSize<<l.blockClass() <= pool.limit/2 && !l.logs.files.costly(s))
	}
	return pool.used.Load()+pageSize<<l.blockClass() <= pool.limit || !l.buffer.empty()
}

func (l *Log) blockClass() int {
	return blockClass(min(max(l.stream.load.Load(), l.logs.streamAt)/loadPerBlock, l.buffer.pool.limit/8, l.logs.segmentSize))
}

// streamFrame buffers, for the background writer, the frame that ends at the append position.
// scratch has room for its header.
func (w *writer) streamFrame(f *FrameView, scratch []byte) error {
	l := w.log
	s := w.active()
	pos := w.pos.SegBytes - int64(len(f.Payload))
	if err := l.streamBytes(s, pos-frameHeader, appendFrameHeader(scratch, l.group, f)); err != nil {
		return err
	}
	return l.streamBytes(s, pos, f.Payload)
}

func (l *Log) streamBytes(s *segment, pos int64, p []byte) error {
	for class := l.blockClass(); len(p) > 0; {
		n, full := l.buffer.fill(s, pos, p, class)
		if n == 0 {
			if err := l.flush(); err != nil {
				return err
			}
			if n, full = l.buffer.fill(s, pos, p, class); n == 0 {
				return l.writeThrough(s, pos, p)
			}
		}

		l.keepStreaming(full)
		pos += int64(n)
		p = p[n:]
	}
	return nil
}

// keepStreaming starts the background writer if necessary, and wakes it if a block
// is full. The caller holds writing.
func (l *Log) keepStreaming(full bool) {
	if l.logs.foreground {
		l.writeFullBlocks()
		return
	}

	st := &l.stream
	st.mu.Lock()
	st.mu.appended = true
	if st.mu.wake == nil {
		wake := make(chan struct{}, 1)
		st.mu.wake = wake
		st.exited.Go(func() { l.runStream(wake) })
	}
	st.mu.Unlock()

	if full {
		st.signal()
	}
}

func (st *logStream) signal() {
	st.mu.Lock()
	defer st.mu.Unlock()
	select {
	case st.mu.wake <- struct{}{}:
	default:
	}
}

// stopIfIdle marks the background writer as stopped if nothing was appended since the last call.
func (st *logStream) stopIfIdle() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.mu.appended {
		st.mu.appended = false
		return false
	}

	st.mu.wake = nil
	st.load.Store(0)
	st.keep.Store(0)
	return true
}

// runStream writes blocks until the log is idle, closed or failed. The next Append
// or Sync reports a failure.
func (l *Log) runStream(wake <-chan struct{}) {
	timer := time.NewTimer(streamIdle)
	defer timer.Stop()
	for !l.ended.Load() {
		select {
		case <-wake:
			l.writeFullBlocks()
		case <-timer.C:
			if l.stream.stopIfIdle() {
				_ = l.drain()
				return
			}
			timer.Reset(streamIdle)
		}
	}
}

func (l *Log) writeFullBlocks() {
	l.flushing.Lock()
	defer l.flushing.Unlock()
	blocks := l.buffer.pending()
	if n := len(blocks); n > 0 && !blocks[n-1].full() {
		blocks = blocks[:n-1]
	}
	_ = l.writeBlocksLocked(blocks) // recorded in the log
}

// noteRead makes the log keep written blocks for readers. A read by index of a quiet log keeps
// only a few: every state machine loads its log that way, usually with no read to follow.
func (l *Log) noteRead(byIndex bool) {
	if byIndex && l.stream.load.Load() < l.logs.streamAt/eagerFactor {
		l.stream.keep.CompareAndSwap(0, minCached)
	} else {
		l.stream.keep.Store(maxCached)
	}
}

// noteLaggingRead records that a consumer read n recent bytes from a file. It will probably miss
// the in-memory blocks again, so the same number of new bytes go through the page cache.
func (st *logStream) noteLaggingRead(n int64) {
	if n > 0 && st.credit.Load() < maxCached {
		st.credit.Add(n)
	}
}

// writeDirectLocked writes p to s, directly unless a consumer lags or no handle is
// available.
func (l *Log) writeDirectLocked(s *segment, buffered io.WriterAt, p []byte, pos int64) error {
	if l.stream.credit.Load() > 0 {
		l.stream.credit.Add(-int64(len(p)))
		return writeFull(buffered, p, pos)
	}

	if l.stream.directSeg != s {
		l.closeDirectLocked()
		l.openDirectLocked(s)
	}
	if err := l.failed(); err != nil { // opening the file may have found a wrong INCARNATION file
		return err
	}

	return l.stream.direct.write(buffered, p, pos)
}

// openDirectLocked opens a handle for direct I/O, unless the store already has MaxOpenFiles/8
// of them.
func (l *Log) openDirectLocked(s *segment) {
	set := l.logs
	if set.directFiles.Add(1) > int64(set.files.max/8) || set.direct == nil || l.verifyMarker() != nil {
		set.directFiles.Add(-1)
		return
	}
	l.stream.direct = openDirect(set.direct, s.path)
	l.stream.directSeg = s
}

func (l *Log) closeDirectLocked() {
	if l.stream.directSeg != nil {
		l.stream.direct.close()
		l.stream.directSeg = nil
		l.logs.directFiles.Add(-1)
	}
}
