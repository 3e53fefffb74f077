package partition

import (
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// FetchRequest is topic.FetchRequest, which documents the fields.
type FetchRequest struct {
	From     storage.Offset
	MaxBytes int
	Seen     storage.Offset
}

// Fetched is topic.Fetched, which documents the fields.
type Fetched struct {
	Data          []byte
	Buf           []byte
	Start         storage.Offset
	HighWatermark storage.Offset
	Next          storage.Offset
}

// Fetch implements topic.Partition.Fetch.
func (p *Partition) Fetch(req FetchRequest, buf []byte) (Fetched, error) {
	start, hw, err := p.Bounds()
	if err != nil {
		return Fetched{Buf: buf}, err
	}

	f := Fetched{Buf: buf, Start: start, HighWatermark: hw, Next: req.From}
	switch {
	case req.Seen > hw:
		return f, &record.BehindError{Seen: req.Seen, HighWatermark: hw}
	case req.From < f.Start || req.From > hw:
		return f, p.OutOfRange(req.From, f.Start, hw)
	case req.From == hw:
		return f, nil
	}

	err = p.read(&f, req.MaxBytes)
	if err != nil {
		return f, p.fetchError(err, req.From, hw)
	}
	return f, nil
}

// read reads batches from f.Next into f, whether or not the partition is compacted or becomes so
// meanwhile.
func (p *Partition) read(f *Fetched, maxBytes int) error {
	from := f.Next
	if !p.Compacted() {
		if err := p.readLog(f, maxBytes); err == nil || !p.Compacted() {
			return err
		}
	}

	err := p.readCompacted(f, maxBytes)
	if start := p.KnownStart(); from < start { // compaction may have dropped the expired records
		f.Data = nil
		f.Next = from
		return &storage.OutOfRangeError{Start: start}
	}
	return err
}

// readLog reads at least one batch from f.Next into f, and advances f.Next.
func (p *Partition) readLog(f *Fetched, maxBytes int) error {
	for {
		from := f.Next
		read, err := p.group.Log().ReadAt(from, maxBytes, f.Buf[:0])
		f.Buf = read.Buf
		if err != nil {
			return err
		}
		f.compact(read.Frames)
		if len(f.Data) > 0 {
			return nil
		}
		if f.Next == from || f.Next >= f.HighWatermark {
			return fmt.Errorf("no records at offset %d, below the high watermark %d", from, f.HighWatermark)
		}
	}
}

// compact moves the readable batches to the front of the buffer and sets their base offsets. It
// skips the empty batches that stand for missing offsets.
func (f *Fetched) compact(frames []storage.FrameView) {
	n := 0
	for i := range frames {
		frame := &frames[i]
		if frame.Verdict != storage.VerdictData || len(frame.Payload) < batch.HeaderSize {
			continue
		}
		end := frame.BaseOffset + storage.Offset(frame.Count)
		if end > f.HighWatermark { // in the log, and not published yet
			break
		}
		if batch.Of(frame.Payload).RecordsSize() == 0 {
			if n == 0 {
				f.Next = end
			}
			continue
		}

		size := copy(f.Buf[n:], frame.Payload)
		batch.Of(f.Buf[n : n+size]).SetBaseOffset(frame.BaseOffset)
		n += size
		f.Next = end
	}
	f.Data = f.Buf[:n:n]
}

func (p *Partition) OutOfRange(from, start, end storage.Offset) error {
	return &record.OutOfRangeError{
		Topic:     p.cfg.Topic,
		Partition: p.cfg.Partition,
		Offset:    from,
		Start:     start,
		End:       end,
	}
}

func (p *Partition) fetchError(err error, from, hw storage.Offset) error {
	var out *storage.OutOfRangeError
	switch {
	case errors.As(err, &out): // trimmed concurrently
		return p.OutOfRange(from, out.Start, max(hw, out.Start))
	case errors.Is(err, storage.ErrClosed):
		return record.ErrPartitionClosed
	}
	return raftlog.Retry(fmt.Errorf("topic: read local replica of %s/%d: %w", p.cfg.Topic, p.cfg.Partition, err))
}

// Bounds returns the first offset that is served and the high watermark. It reads them in that
// order, so that a concurrent trim cannot put start above hw.
func (p *Partition) Bounds() (start, hw storage.Offset, err error) {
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

// LastHighWatermark is like HighWatermark, but also works after Close.
func (p *Partition) LastHighWatermark() storage.Offset {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.hw
}

// HighWatermark returns the offset after this replica's last readable record. The error is
// ErrNotReadable or ErrPartitionClosed.
func (p *Partition) HighWatermark() (storage.Offset, error) {
	p.mu.Lock()
	ok := p.mu.isBound && !p.mu.isClosed
	p.mu.Unlock()
	if !ok {
		return 0, record.ErrPartitionClosed
	}

	// The order matters: a high watermark that was read first could be from the middle of a replay.
	if _, ok := p.group.Readable(); !ok {
		return 0, record.ErrNotReadable
	}
	return p.LastHighWatermark(), nil
}

// Changed implements topic.Partition.Changed.
func (p *Partition) Changed() <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.isClosed {
		return p.closed
	}
	changed := p.mu.changed.Wait()
	p.expectCommitLocked()
	return changed
}

// expectCommitLocked tells the group that a reader waits, if it wants to know.
func (p *Partition) expectCommitLocked() {
	if g, ok := p.group.(interface{ ExpectCommit() }); ok {
		g.ExpectCommit()
	}
}

// Wake closes the channel of Changed: call it when the group's status changes.
// It does not block.
func (p *Partition) Wake() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.changed.Broadcast()
}
