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

// probe narrows the search from the last sparse index entry before its middle.
func (q *search) probe() error {
	v, err := q.log.view()
	middle := q.middle()
	if err != nil || middle < v.start.offset || middle >= v.pos.NextOffset {
		return err
	}

	after := func(p waypoint) bool { return p.offset > middle }
	r := readOp{view: v, log: q.log}
	hd, size, err := r.pin(r.segmentBefore(after))
	if err != nil {
		return err
	}
	defer hd.close()
	hd.peek = q.head

	// An entry inside the range splits it, so one frame is enough. Otherwise, one pass to the next entry
	// is cheaper than a walk for each halving.
	from := hd.seg.lookup(after, size)
	until := q.end
	if from.offset > q.start {
		until = from.offset + 1
	} else if _, next, ok := hd.seg.pointBefore(after); ok {
		until = next.offset
	}

	_, err = hd.seg.walk(&hd, from, size, func(f *FrameView) bool {
		if f.Count > 0 && f.NextOffset() > q.start && len(f.Payload) >= q.head {
			q.narrow(f)
		}
		return f.NextOffset() < min(q.end, until)
	})
	return err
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
