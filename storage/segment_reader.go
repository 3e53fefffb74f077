package storage

import "errors"

// segmentReader reads a segment from its log's buffer and from its file, which it
// opens on first use. The caller must close it.
type segmentReader struct {
	seg      *segment
	handle   *handle
	fromFile int64 // bytes read from the file
	uncached bool  // read written bytes from the file even if they are in memory
}

func (r *segmentReader) openFile() (err error) {
	if r.handle != nil {
		return nil
	}
	l := r.seg.log
	r.handle, err = l.logs.files.pin(r.seg)
	if errors.Is(err, ErrClosed) && !errors.Is(err, ErrLogClosed) && !l.abandoned.Load() {
		return ErrCompacted // trimmed since the view was taken, and its file is gone
	}
	return err
}

// readAt fills b with the bytes at pos.
func (r *segmentReader) readAt(b []byte, pos int64) error {
	s := r.seg
	n, err := s.log.buffer.read(s, b, pos)
	if r.uncached {
		n = int(min(max(int64(n), s.written.Load()-pos), int64(len(b))))
	} else {
		s.log.stream.read.Store(true)
	}
	if err != nil || n == 0 {
		return err
	}
	if err := r.openFile(); err != nil {
		return err
	}
	r.fromFile += int64(n)
	return s.readAt(r.handle.file, b[:n], pos)
}

// currentSize returns the size of the file that has the segment's name now, which
// may differ from a cached size or an open handle.
func (r *segmentReader) currentSize() (int64, error) {
	if err := r.openFile(); err != nil {
		return 0, err
	}
	size, err := r.seg.fileSize()
	switch {
	case err != nil:
		return 0, &DamageError{Path: r.seg.path, Reason: "its size cannot be read", Err: err}
	case size < 0 && r.seg.isRetired():
		return 0, ErrCompacted
	case size < 0:
		return 0, &DamageError{Path: r.seg.path, Reason: "is missing"}
	}
	return size, nil
}

func (r *segmentReader) close() {
	if r.handle != nil {
		r.seg.log.logs.files.unpin(r.handle)
	}
}
