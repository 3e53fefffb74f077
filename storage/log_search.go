package storage

import "fmt"

// Search returns the first offset in [start, end) whose frame satisfies reached, or end. Once a frame
// with records satisfies it, all later ones in the range must. reached receives at least the first
// head bytes of a payload, and must not keep them. It must accept any content, because those bytes may
// not have been verified. head must be at most 1 KiB.
//
// Search reads only the beginnings of most frames. It verifies the frames on both sides of its result,
// so corruption cannot change that. Errors are those of ReadAt. It is safe for concurrent use.
func (l *Log) Search(start, end Offset, head int, reached func(payload []byte) bool) (Offset, error) {
	q := search{
		log:     l,
		start:   start,
		end:     end,
		head:    head,
		reached: reached,
	}
	return q.confirm(q.guess())
}

// A search is a call of Search. Its result is in [start, end].
type search struct {
	log        *Log
	start, end Offset
	head       int
	reached    func(payload []byte) bool
}

func (q *search) middle() Offset { return q.start + (q.end-q.start)/2 }

// narrow excludes the offsets that a frame with records rules out.
func (q *search) narrow(f *FrameView) {
	if q.reached(f.Payload) {
		q.end = min(q.end, max(q.start, f.BaseOffset))
	} else {
		q.start = min(q.end, f.NextOffset())
	}
}

// guess runs a copy of the search without the checksums of payloads. It ignores errors, which confirm meets
// again if the result depends on them.
func (q search) guess() Offset {
	for q.start < q.end {
		left := q.end - q.start
		if err := q.probe(); err != nil || q.end-q.start == left {
			break
		}
	}
	return q.start
}

// probe narrows the search by one frame at a sparse index entry inside its range. Without such an entry,
// it walks to the result.
func (q *search) probe() error {
	v, err := q.log.view()
	if err != nil || q.start < v.start.offset || q.end > v.pos.NextOffset {
		return err
	}

	// The entries are not evenly spaced, so the lower half may have none although the upper half does.
	r := readOp{view: v, log: q.log}
	if split, err := q.splitAt(&r, q.middle()); split || err != nil {
		return err
	}
	if split, err := q.splitAt(&r, q.end-1); split || err != nil {
		return err
	}
	return q.walkRange(&r)
}

// splitAt narrows the search by the frame at the last sparse index entry up to an offset. It reports
// false if that entry is not inside the range.
func (q *search) splitAt(r *readOp, upTo Offset) (split bool, _ error) {
	hd, from, size, err := q.openAt(r, upTo)
	if err != nil {
		return false, err
	}
	defer hd.close()
	if from.offset <= q.start {
		return false, nil
	}

	_, err = hd.seg.walk(&hd, from, size, func(f *FrameView) bool {
		q.narrowUnverified(f)
		return f.Count == 0
	})
	return true, err
}

// walkRange narrows the search by each frame up to its result. One pass is cheaper than a walk for each halving.
func (q *search) walkRange(r *readOp) error {
	hd, from, size, err := q.openAt(r, q.start)
	if err != nil {
		return err
	}
	defer hd.close()

	before := from // the last frame with records that precedes the result
	last, err := hd.seg.walk(&hd, from, size, func(f *FrameView) bool {
		q.narrowUnverified(f)
		if f.Count > 0 && f.NextOffset() <= q.start {
			before = hd.visiting
		}
		return f.NextOffset() < q.end
	})
	if err != nil {
		return err
	}

	// Otherwise confirm, and then the caller's first read, would each repeat the walk.
	hd.seg.noteWalk(before)
	hd.seg.noteWalk(last)
	return nil
}

// openAt returns a reader, to be closed, with the last sparse index entry up to an offset and the end of its segment.
func (q *search) openAt(r *readOp, upTo Offset) (hd segmentReader, from waypoint, size int64, err error) {
	after := func(p waypoint) bool { return p.offset > upTo }
	if hd, size, err = r.pin(r.segmentBefore(after)); err != nil {
		return hd, from, 0, err
	}

	hd.peek = q.head
	return hd, hd.seg.lookup(after, size), size, nil
}

// narrowUnverified is narrow for any frame of a walk.
func (q *search) narrowUnverified(f *FrameView) {
	if f.Count > 0 && f.NextOffset() > q.start && len(f.Payload) >= q.head {
		q.narrow(f)
	}
}

// confirm is a binary search of verified frames that begins on both sides of guess. It ends after those
// two if the guess is right.
func (q *search) confirm(guess Offset) (Offset, error) {
	buf := q.log.logs.getBuffer(0)
	defer q.log.logs.putBuffer(buf)

	for q.start < q.end {
		at := q.middle()
		if q.start <= guess && guess <= q.end {
			at = max(guess-1, q.start)
		}

		read, err := q.log.ReadAt(at, 1, (*buf)[:0])
		*buf = read.Buf
		if err != nil {
			return 0, err
		}
		if len(read.Frames) == 0 || len(read.Frames[0].Payload) < q.head {
			return 0, fmt.Errorf("storage: no frame with a payload of at least %d bytes at offset %d", q.head, at)
		}
		q.narrow(&read.Frames[0])
	}
	return q.start, nil
}
