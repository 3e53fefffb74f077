package fetch

import (
	"context"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/deliver/deadletter"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A partition's round-robin turn ends after this many bytes or this time, if the number of records
// has not ended it before.
const (
	TurnBytes = 1 << 20
	turnTime  = 100 * time.Millisecond
)

// A Step is the next event in reading a partition: a record, a change of position without a record,
// or the end of the stream.
type Step struct {
	Stream   *Stream
	At       ext.Position   // after the step, unless Last or Err is set
	Clean    storage.Offset // records that compaction removed before At were replaced below this offset
	Older    storage.Offset // the records below it may expire with only a warning; see Stream.Older
	IsRecord bool
	Stamp    int64 // append time of the record, Unix ms
	Skipped  int64 // offsets that retention removed unread
	Last     bool  // the stream has ended
	Err      error // the stream has failed, and must be stopped
}

// A partitionBuffer holds what one reading goroutine (run) has read and Next has
// not returned yet.
type partitionBuffer struct {
	stream   *Stream
	parent   context.Context // of the stream
	lifetime context.Context // of the reading goroutine
	stop     context.CancelFunc
	wake     chan struct{}  // signals that the goroutine may read again
	walker   *walker        // decodes chunks[0] once it is begun; owned by the caller of Next
	older    storage.Offset // the records below it may expire with only a warning; set before the first chunk

	// Guarded by Fetcher.mu.
	chunks   []chunk
	size     int            // bytes; included in Fetcher.mu.bytes
	unpacked int            // the part of size that is the walker's decompressed batch
	end      storage.Offset // where to stop, if Stream.Bounded is set
	inLine   bool
}

// A turn measures what the current partition has delivered in its round-robin turn.
type turn struct {
	began          time.Time
	records, bytes int
	overtime       int // bytes delivered before the turn was extended for lack of memory
}

func (t *turn) late() bool { return time.Since(t.began) >= turnTime }

func (t *turn) over(maxRecords int) bool {
	const sample = 16 // reading the clock costs as much as decoding a record
	return t.records >= maxRecords || t.bytes >= TurnBytes || ((t.records < sample || t.records%sample == 0) && t.late())
}

// Ready returns a channel to wait on after Next has returned false.
func (f *Fetcher) Ready() <-chan struct{} { return f.ready }

// Next returns the next step of some stream, or false if none is buffered. If the step
// is a record, it is stored in r, which the caller may keep. Calls must not overlap.
//
// A redriven dead letter is only for its queue, so its step is a change of position without a record.
func (f *Fetcher) Next(r *topic.Record) (Step, bool) {
	pb := f.current
	if pb == nil || pb.lifetime.Err() != nil || f.turn.over(f.turnRecords) {
		if pb = f.rotate(); pb == nil {
			return Step{}, false
		}
	}

	w := pb.walker
	if w.next(r) {
		f.turn.records++
		f.turn.bytes += r.Size()
		skipped := deadletter.IsRedriven(r) && deadletter.SkipsRedriven(pb.stream.Topic)
		return Step{Stream: pb.stream, At: w.at, Clean: w.clean, Older: pb.older, IsRecord: !skipped, Stamp: w.stamp}, true
	}

	step := Step{Stream: pb.stream, At: w.to, Clean: w.clean, Older: pb.older, Skipped: w.skipped, Last: w.last, Err: w.err}
	f.finish(pb)
	return step, true
}

// Release frees the buffers of a Fetcher that is no longer read. It must not overlap
// with Next.
func (f *Fetcher) Release() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.current = nil
	f.spare = nil
}

// rotate ends the current partition's turn if it can, and returns the partition buffer to continue
// with, or nil.
func (f *Fetcher) rotate() *partitionBuffer {
	f.mu.Lock()
	defer f.mu.Unlock()
	if pb := f.current; pb != nil && pb.lifetime.Err() == nil && !f.yieldLocked(pb) {
		return pb
	}

	for f.current = nil; f.current == nil; {
		if len(f.mu.line) == 0 {
			return nil
		}

		pb := f.mu.line[0]
		f.mu.line[0] = nil
		f.mu.line = f.mu.line[1:]
		pb.inLine = false
		if pb.lifetime.Err() == nil {
			f.current = pb
		}
	}

	pb := f.current
	if pb.walker == nil {
		pb.walker = f.spare
		f.spare = nil
		if pb.walker == nil {
			pb.walker = new(walker)
		}
		pb.walker.reset(pb.chunks[0])
	}

	f.turn = turn{began: time.Now()}
	notify.Wake(pb.wake)
	f.room.Broadcast()
	return pb
}

// yieldLocked ends the round-robin turn of pb in the middle of a read result
// (chunk), and reports whether it did. If the rest does not fit the memory budget, it is dropped
// and read again. A batch is read whole, so in that case the turn first lasts its full time, which
// bounds the rate of repeated reads.
func (f *Fetcher) yieldLocked(pb *partitionBuffer) bool {
	unpacked := pb.walker.unpacked()
	switch {
	case len(f.mu.line) == 0: // no other partition waits
		f.turn = turn{began: time.Now()}
		return false
	case f.mu.bytes+unpacked-pb.unpacked <= f.budget(): // the rest fits the budget
		f.resizeLocked(pb, unpacked-pb.unpacked)
		pb.unpacked = unpacked
		f.enqueueLocked(pb)
	case !f.turn.late():
		f.turn = turn{began: f.turn.began, overtime: f.turn.overtime + f.turn.bytes}
		return false
	default: // drop the rest, and read it again later
		pb.stop()
		f.resizeLocked(pb, -pb.size)
		r := f.newRun(pb.parent, pb.stream)
		r.at = pb.walker.at
		r.end = pb.end
		r.partitionBuffer.older = pb.older
		r.limit = f.turn.overtime + f.turn.bytes
		f.source.Go(func() { r.follow(nil) })
	}
	return true
}

// finish ends the turn of pb, whose first chunk has been delivered.
func (f *Fetcher) finish(pb *partitionBuffer) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if pb.walker.last {
		pb.stop()
	}

	pb.walker.reset(chunk{})
	f.current = nil
	f.spare = pb.walker
	pb.walker = nil
	if pb.lifetime.Err() != nil {
		return // remove frees what is left
	}

	f.resizeLocked(pb, -len(pb.chunks[0].batches)-pb.unpacked)
	pb.chunks[0] = chunk{}
	pb.unpacked = 0
	if pb.chunks = pb.chunks[1:]; len(pb.chunks) > 0 {
		f.enqueueLocked(pb)
	}
	notify.Wake(pb.wake)
}

func (f *Fetcher) enqueueLocked(pb *partitionBuffer) {
	f.mu.line = append(f.mu.line, pb)
	pb.inLine = true
}

func (f *Fetcher) resizeLocked(pb *partitionBuffer, delta int) {
	pb.size += delta
	f.mu.bytes += delta
	if delta < 0 {
		f.room.Broadcast()
	}
}

// push adds a chunk to pb. pb joins the round-robin queue unless it is already
// there or is being delivered.
func (f *Fetcher) push(pb *partitionBuffer, c chunk, end storage.Offset) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if pb.lifetime.Err() != nil {
		return
	}

	pb.chunks = append(pb.chunks, c)
	pb.end = end
	f.resizeLocked(pb, len(c.batches))
	if len(pb.chunks) == 1 {
		f.enqueueLocked(pb)
		notify.Wake(f.ready)
	}
}

// remove discards a partition buffer whose context has ended.
func (f *Fetcher) remove(pb *partitionBuffer) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if pb.inLine {
		i := slices.Index(f.mu.line, pb)
		f.mu.line = slices.Delete(f.mu.line, i, i+1)
	}
	f.resizeLocked(pb, -pb.size)
	pb.chunks = nil
	pb.inLine = false
}

// awaitDemand waits until pb needs another read: it has no records, or it is
// delivering its last chunk and no other partition is queued to keep the caller busy meanwhile.
func (f *Fetcher) awaitDemand(pb *partitionBuffer) error {
	for {
		f.mu.Lock()
		// A lone position does not count, or the first records could expire while it waits for its turn.
		noRecords := len(pb.chunks) <= 1 && pb.size == 0
		runsOut := len(pb.chunks) == 1 && f.current == pb && len(f.mu.line) == 0 && f.mu.bytes <= f.budget()
		f.mu.Unlock()
		if noRecords || runsOut {
			return pb.lifetime.Err()
		}
		select {
		case <-pb.wake:
		case <-pb.lifetime.Done():
			return pb.lifetime.Err()
		}
	}
}

// awaitRoom waits while pb is queued for its turn and the Fetcher is over its
// memory budget.
func (f *Fetcher) awaitRoom(pb *partitionBuffer) {
	for pb.lifetime.Err() == nil {
		room := f.room.Wait()
		f.mu.Lock()
		full := pb.inLine && f.mu.bytes > f.budget()
		f.mu.Unlock()
		if !full {
			return
		}
		select {
		case <-room:
		case <-pb.lifetime.Done():
		}
	}
}
