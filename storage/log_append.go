package storage

import "fmt"

// maxPending is how many encoded bytes an Append holds before it writes them.
const maxPending = 1 << 20

// writer is the append state of a log. It is at most one Append ahead of the position that
// readers see.
type writer struct {
	log    *Log
	pos    LogPosition
	sealed []*segment // created by this Append and not yet published; the last is active
	mark   int64      // file position of the active segment's last sparse index entry
}

// Append appends entries, which must continue the log in index, term and offset. They are
// readable on return and durable after Sync. Payloads are copied. Only one Append may run at a
// time; readers and Sync may run concurrently.
func (l *Log) Append(entries []LogEntry) error {
	l.writing.Lock()
	defer l.writing.Unlock()

	if err := l.failed(); err != nil {
		return err
	}
	if len(entries) == 0 {
		return nil
	}

	if err := l.writer.append(entries); err != nil {
		return l.fail(fmt.Errorf("storage: append to %s: %w", l.dir, err))
	}
	l.publish()
	l.dropCopyIfNeedless()
	return nil
}

// publish makes the writer's position visible to readers.
func (l *Log) publish() {
	w := &l.writer
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.segments = append(l.mu.segments, w.sealed...)
	l.mu.pos = w.pos
	clear(w.sealed)
	w.sealed = w.sealed[:0]
}

func (w *writer) append(entries []LogEntry) error {
	b := w.log.logs.getBuffer(frameHeader)
	defer func() { w.log.logs.putBuffer(b) }()
	buf := (*b)[:0]
	stream := w.log.shouldStream(entries)
	defer func() { *b = buf[:0] }()

	for i := range entries {
		e := &entries[i]
		f := FrameView{
			Index:      e.Index,
			Term:       e.Term,
			Kind:       e.Kind,
			Verdict:    e.Verdict,
			BaseOffset: e.BaseOffset,
			Count:      e.Count,
			Payload:    e.Data,
		}
		if err := w.check(&f); err != nil {
			return err
		}

		size := int64(frameHeader + len(f.Payload))
		rolls := !w.pos.Exists || f.startsSegment(w.log.logs.segmentSize-w.pos.SegBytes)
		if err := w.followPlan(&f, rolls); err != nil {
			return err
		}
		if rolls {
			if err := w.flush(buf); err != nil {
				return err
			}
			buf = buf[:0]
			if err := w.roll(); err != nil {
				return err
			}
		}

		w.place(&f, size)
		if stream {
			if err := w.streamFrame(&f, buf); err != nil {
				return err
			}
			continue
		}

		buf = appendFrame(buf, w.log.group, &f)
		if len(buf) >= maxPending {
			if err := w.flush(buf); err != nil {
				return err
			}
			buf = buf[:0]
		}
	}

	return w.flush(buf)
}

// check rejects an entry that is malformed or does not continue the log.
func (w *writer) check(f *FrameView) error {
	if err := f.checkShape(); err != nil {
		return err
	}
	return f.follows(w.next())
}

// next is where the next frame goes.
func (w *writer) next() waypoint {
	return waypoint{w.pos.LastIndex + 1, w.pos.NextOffset, w.pos.SegBytes, w.pos.LastTerm}
}

// active returns the segment being written, or nil.
func (w *writer) active() *segment {
	if n := len(w.sealed); n > 0 {
		return w.sealed[n-1]
	}
	// Only the writer changes the list, so it may read it without the lock.
	if n := len(w.log.mu.segments); n > 0 {
		return w.log.mu.segments[n-1]
	}
	return nil
}

// place advances the position past the frame.
func (w *writer) place(f *FrameView, size int64) {
	if at := w.next(); at.pos-w.mark >= waypointDistance {
		w.active().addWritten(at)
		w.mark = at.pos
	}

	w.pos.LastIndex = f.Index
	w.pos.LastTerm = f.Term
	w.pos.NextOffset = f.NextOffset()
	w.pos.SegBytes += size
}

// roll seals the active segment and begins the next one.
func (w *writer) roll() error {
	if w.pos.Exists {
		if err := w.seal(w.active()); err != nil {
			return err
		}
	}

	first := w.next()
	first.pos = 0
	s := newSegment(w.log, first, true)
	s.mu.loaded = true
	w.sealed = append(w.sealed, s)

	w.pos.SegIndex = first.index
	w.pos.SegOffset = first.offset
	w.pos.SegBytes = 0
	w.pos.Exists = true
	w.mark = 0
	return nil
}

// seal completes the file of the active segment.
func (w *writer) seal(s *segment) error {
	l := w.log
	if err := l.flush(); err != nil {
		return err
	}

	if s.found == w.pos.SegBytes {
		// OpenLog may have cut prewritten pages, and no write will lead to a sync.
		l.syncing.Lock()
		defer l.syncing.Unlock()
		if err := l.syncSizeLocked(s); err != nil {
			return err
		}
	}

	s.size.Store(w.pos.SegBytes)
	return nil
}

// makeDir creates the log's directory. It checks the topic's INCARNATION file first, so that a
// topic directory that was moved away is not recreated without one.
func (l *Log) makeDir() error {
	if err := l.logs.retrier.Do(l.verifyMarker); err != nil {
		return err
	}
	if err := l.logs.retrying().MkdirAll(l.dir, dirMode); err != nil {
		return err
	}
	l.hasDir.Store(true)
	return nil
}

// flush writes or buffers the frames that end at the writer's position.
func (w *writer) flush(frames []byte) error {
	if len(frames) == 0 {
		return nil
	}

	s := w.active()
	pos := w.pos.SegBytes - int64(len(frames))
	if w.shouldHold(s) && w.log.buffer.hold(s, pos, frames) {
		return nil
	}
	return w.log.writeThrough(s, pos, frames)
}

// noteWrite records a write for the next Sync; a sync that started earlier does not cover it.
// The file must still be pinned.
func (l *Log) noteWrite(s *segment, upTo int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if s.written.Load() == 0 {
		l.mu.newNames = true
	}
	s.written.Store(upTo)
	if n := len(l.mu.unsynced); n == 0 || l.mu.unsynced[n-1] != s {
		l.mu.unsynced = append(l.mu.unsynced, s)
	}
}
