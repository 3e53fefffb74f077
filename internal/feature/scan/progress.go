package scan

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/deliver/fetch"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/storage"
)

// A loopProgress shows other goroutines whether the loop over Records runs, and which records its
// body has finished. It is safe for concurrent use.
type loopProgress struct {
	state atomic.Pointer[loopState]

	mu struct {
		sync.Mutex
		watermarks map[ext.Partition]*watermark
	}
}

// A loopState describes the loop until replaced is closed. It is immutable.
type loopState struct {
	running  bool
	ended    time.Time // zero if the loop runs or has never run
	replaced chan struct{}
}

func newLoopProgress() *loopProgress {
	l := new(loopProgress)
	l.state.Store(&loopState{replaced: make(chan struct{})})
	l.mu.watermarks = map[ext.Partition]*watermark{}
	return l
}

func (l *loopProgress) begin() { l.set(&loopState{running: true}) }

func (l *loopProgress) end() { l.set(&loopState{ended: time.Now()}) }

func (l *loopProgress) set(s *loopState) {
	s.replaced = make(chan struct{})
	close(l.state.Swap(s).replaced)
}

// watermark returns the watermark of a partition, which the loop may not know of yet.
func (l *loopProgress) watermark(p ext.Partition) *watermark {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.mu.watermarks[p] == nil {
		l.mu.watermarks[p] = new(watermark)
	}
	return l.mu.watermarks[p]
}

// A watermark is the offset below which the loop's body has finished a partition's records. Raising
// it takes no lock until it reaches an offset that a caller waits for, because it rises with every record.
type watermark struct {
	offset atomic.Int64
	passed atomic.Int64 // how far the loop has come while offset must not rise
	wanted atomic.Int64 // the lowest offset that a caller waits for, or 0
	raised notify.Signal
	hint   fetch.Hint // tells the partition's stream where to find the records that a caller waits for
}

func (w *watermark) raise(to storage.Offset) {
	w.offset.Store(int64(to))
	if wanted := w.wanted.Load(); wanted != 0 && wanted <= int64(to) {
		w.wanted.Store(0) // callers that wait for a higher offset wake too, and watch again
		w.raised.Broadcast()
	}
}

// pass notes progress that does not yet make the view consistent.
func (w *watermark) pass(to storage.Offset) { w.passed.Store(int64(to)) }

// position returns the offset after the last record that the loop's body has finished.
func (w *watermark) position() storage.Offset {
	return storage.Offset(max(w.offset.Load(), w.passed.Load()))
}

func (w *watermark) reached(end storage.Offset) bool { return w.offset.Load() >= int64(end) }

// watch returns a channel that is closed when the watermark rises to end, or earlier. To miss no
// rise, call it before reached.
func (w *watermark) watch(end storage.Offset) <-chan struct{} {
	raised := w.raised.Wait()
	for {
		wanted := w.wanted.Load()
		if (wanted != 0 && wanted <= int64(end)) || w.wanted.CompareAndSwap(wanted, int64(end)) {
			return raised
		}
	}
}
