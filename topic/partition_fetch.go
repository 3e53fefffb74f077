package topic

import (
	"errors"
	"fmt"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// FetchRequest asks for records.
type FetchRequest struct {
	// From is the offset of the first record wanted.
	From storage.Offset
	// MaxBytes bounds the answer, but for its first batch. At least 1.
	MaxBytes int
	// Seen is the highest watermark that the reader was shown, by any replica.
	Seen storage.Offset
}

// Fetched is an answer to a FetchRequest.
type Fetched struct {
	// Data are whole batches back to back, from the one that holds From on,
	// with their base offsets: see ReadBatch. The first may begin below From.
	// On a compacted topic, offsets may be missing before and within batches.
	// It lies in the buffer that the caller gave or in its successor.
	Data []byte
	// Buf is the buffer to give to the next Fetch, once Data is not used any
	// more.
	Buf []byte
	// Start is the first offset that the partition holds.
	Start storage.Offset
	// HighWatermark is the first offset that may not be read yet.
	HighWatermark storage.Offset
	// Next is where to go on.
	Next storage.Offset
}

// Fetch reads batches from this replica, as far as its high watermark, into
// buf, which it grows if needed. It does not wait: at the watermark Data is
// empty. The caller owns what it returns.
//
// Errors: *BehindError, ErrNotReadable, ErrPartitionClosed, *storage.DamageError
// (all Retry: another replica, or later), and *OutOfRangeError (Refused).
func (p *Partition) Fetch(req FetchRequest, buf []byte) (Fetched, error) {
	start, hw, err := p.bounds()
	if err != nil {
		return Fetched{Buf: buf}, err
	}
	f := Fetched{Buf: buf, Start: start, HighWatermark: hw, Next: req.From}
	switch {
	case req.Seen > hw:
		return f, &BehindError{Seen: req.Seen, HighWatermark: hw}
	case req.From < f.Start || req.From > hw:
		return f, p.outOfRange(req.From, f.Start, hw)
	case req.From == hw:
		return f, nil
	}
	if p.compacted {
		err = p.readCompacted(&f, req.MaxBytes)
	} else {
		err = p.readLog(&f, req.MaxBytes)
	}
	if err != nil {
		return f, p.fetchError(err, req.From, hw)
	}
	return f, nil
}

// readLog reads at least one batch from f.Next into f, and advances f.Next.
func (p *Partition) readLog(f *Fetched, maxBytes int) error {
	for {
		from := f.Next
		read, err := p.group.Log().ReadAt(from, maxBytes, f.Buf[:0])
		if f.Buf = read.Buf; err != nil {
			return err
		}
		if f.compact(read.Frames); len(f.Data) > 0 {
			return nil
		}
		if f.Next == from || f.Next >= f.HighWatermark {
			return fmt.Errorf("no records at offset %d, below the high watermark %d", from, f.HighWatermark)
		}
	}
}

// compact moves the batches of records that may be read to the front of the
// buffer and gives them their base offsets. It passes over holes.
func (f *Fetched) compact(frames []storage.FrameView) {
	n := 0
	for i := range frames {
		frame := &frames[i]
		if frame.Verdict != storage.VerdictData || len(frame.Payload) < batchHeader {
			continue
		}
		end := frame.BaseOffset + storage.Offset(frame.Count)
		if end > f.HighWatermark { // in the log, and not published yet
			break
		}
		if (Batch{frame.Payload}).recordsSize() == 0 {
			if n == 0 {
				f.Next = end
			}
			continue
		}
		size := copy(f.Buf[n:], frame.Payload)
		Batch{f.Buf[n : n+size]}.setBaseOffset(frame.BaseOffset)
		n += size
		f.Next = end
	}
	f.Data = f.Buf[:n:n]
}

func (p *Partition) outOfRange(from, start, end storage.Offset) error {
	return &OutOfRangeError{Topic: p.cfg.Topic, Partition: p.cfg.Partition, Offset: from, Start: start, End: end}
}

func (p *Partition) fetchError(err error, from, hw storage.Offset) error {
	var out *storage.OutOfRangeError
	switch {
	case errors.As(err, &out): // removed since
		return p.outOfRange(from, out.Start, max(hw, out.Start))
	case errors.Is(err, storage.ErrClosed):
		return ErrPartitionClosed
	}
	return raftlog.Retry(fmt.Errorf("topic: read %s/%d here: %w", p.cfg.Topic, p.cfg.Partition, err))
}

// bounds returns the first offset that is served and the high watermark. In
// this order: the log begins later only once its records were shown.
func (p *Partition) bounds() (start, hw storage.Offset, err error) {
	p.mu.Lock()
	bound := p.mu.isBound && !p.mu.isClosed
	p.mu.Unlock()
	if bound {
		if start, err = p.firstOffset(); err != nil {
			return 0, 0, err
		}
	}
	hw, err = p.HighWatermark()
	return start, hw, err
}

// HighWatermark is the first offset that may not be read yet on this replica.
// The error is ErrNotReadable or ErrPartitionClosed.
func (p *Partition) HighWatermark() (storage.Offset, error) {
	p.mu.Lock()
	hw, ok := p.mu.hw, p.mu.isBound && !p.mu.isClosed
	p.mu.Unlock()
	if !ok {
		return 0, ErrPartitionClosed
	}
	if _, ok := p.group.Readable(); !ok {
		return 0, ErrNotReadable
	}
	return hw, nil
}

// Changed returns a channel that is closed when the watermark has moved, may
// be shown, or never will. Take it before looking at the watermark:
//
//	for {
//		changed := p.Changed()
//		f, err := p.Fetch(...)
//		if there is nothing yet { <-changed or ctx; continue }
//	}
func (p *Partition) Changed() <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.isClosed {
		return p.closed
	}
	return p.mu.changed.Wait()
}

// Wake closes the channel of Changed: call it when the group's status changes.
// It does not block.
func (p *Partition) Wake() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.changed.Broadcast()
}
