package storage

// Frames appends to buf the verified, encoded frames of a prefix of the entries in [lo, hi):
// about maxBytes, at least one frame, and none past the end of a segment. next is the index
// after the last frame. The caller owns the result. Errors are as for Entries, including
// ErrCompacted for entries trimmed during the call. It is safe for concurrent use and does not
// block Append.
func (l *Log) Frames(lo, hi Index, maxBytes int, buf []byte) (_ []byte, next Index, err error) {
	v, err := l.view()
	switch {
	case err != nil:
		return buf, lo, err
	case lo <= v.pos.StartIndex:
		return buf, lo, ErrCompacted
	case hi > v.pos.LastIndex+1:
		return buf, lo, ErrBeyond
	case lo >= hi:
		return buf, lo, nil
	}
	r := reading{view: v, log: l, maxBytes: int64(max(maxBytes, 1)), buf: buf, from: lo, limit: hi}
	if err := r.run(func(p waypoint) bool { return p.index > lo }); err != nil {
		return buf, lo, err
	}
	return r.buf, r.frames[len(r.frames)-1].Index + 1, nil
}
