package producer

import (
	"container/list"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/engine/overload"
	"github.com/stelelog/stele/internal/reserved"
)

const (
	// silentAfter is the time without a response after which the batches in flight may be stuck.
	silentAfter = overload.QueueDelay / 2
	// A window is divided among at least windowBatches batches, so that some are sent while others await a
	// response. A batch may always have minShare bytes.
	windowBatches = 4
	minShare      = 4 << 10
	// idleAfter is the time without a batch after which a window measures its shortest latency anew.
	idleAfter = time.Second
	// smallBacklog is the size up to which all waiting records of a queue may pass the queues that await a turn.
	smallBacklog = 16 << 10
)

// A window limits the bytes that a producer has in flight to one node, which may be its own.
//
// Without it, every partition could send its batches at once. On a thin link or a slow disk they would time out
// behind each other, and delay every other call of the node for as long. The limit therefore follows the latency of
// the batches. Records beyond it stay in their queues, which take turns.
//
// The batches of a partition that cannot commit must not hold up the others. They stop counting once a later
// batch has overtaken them, and a window that gets no response lets a few more bytes pass to find such a batch.
//
// Its lock comes after a queue's and before the producer's.
type window struct {
	p *Producer

	mu      sync.Mutex
	limit   overload.ByteLimit
	bytes   int           // of flights
	flights list.List     // of *flight, the oldest first
	acked   time.Time     // when a batch last succeeded
	latest  time.Duration // the latency of that batch, from its last progress on a slow link
	passing int           // the bytes of flights that have passed the held queues; not part of bytes

	held    []*queue // in the order of their turns
	serving bool     // serve is running
	ticking bool     // tick is scheduled
	probe   int      // bytes that may be sent beyond the limit; negative after a large batch

	reported time.Time // when heldBySilence last returned the held queues
}

func newWindow(p *Producer) *window {
	return &window{
		p: p,
		limit: overload.ByteLimit{
			Bytes: 512 << 10,
			Min:   256 << 10,
			Max:   1 << 30,
		},
	}
}

// A flight is a batch's share of a window.
type flight struct {
	window *window
	bytes  int
	load   int  // the window's bytes when it was sent, its own included
	passed bool // it counts in window.passing
	sent   time.Time
	moved  time.Time     // of its latest progress on a slow link, or zero; owned by its attempt
	queued bool          // it has waited in a deep queue of the node's own link; owned by its attempt
	place  *list.Element // nil once it no longer counts
}

// share returns the size up to which a batch or a request should grow, in bytes.
func (w *window) share() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.limit.Bytes / windowBatches
}

// patience returns how long a response may take although the node is working. A batch that was sent again
// before that would only add to the queue that delays it.
func (w *window) patience() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return 5 * w.latest
}

// enter returns room for the next batch of q, which has between least and most bytes. If there is none, it returns
// nil and calls q.takeTurn later. hasTurn says that this is such a call.
func (w *window) enter(q *queue, least, most int, hasTurn bool) *flight {
	w.mu.Lock()
	defer w.mu.Unlock()

	// A few small batches need no turn, so a partition with little to send does not wait for an import.
	blocked := !hasTurn && (len(w.held) > 0 || !w.hasRoomLocked())
	passes := blocked && max(least, most) <= smallBacklog && w.passing < w.limit.Bytes/windowBatches
	if blocked && !passes {
		w.held = append(w.held, q)
		w.resumeLocked()
		return nil
	}

	// A store's producer has one busy partition, whose few batches wait behind the chunks of its snapshots. Unless they
	// may fill the window and wait longer, the limit falls to its minimum. For an import, that would only delay others.
	batches := windowBatches
	if _, _, ofStore := reserved.Split(q.topic); ofStore {
		batches = w.p.cfg.MaxInFlight
		w.limit.ExtraDelay = overload.QueueDelay
	}

	f := &flight{
		window: w,
		passed: passes,
		sent:   time.Now(),
	}
	switch {
	case passes:
		f.bytes = max(least, most)
	case w.bytes >= w.limit.Bytes:
		f.bytes = max(least, min(most, minShare))
		w.probe -= f.bytes
	default:
		// With many waiting queues the batches are smaller, so that each queue gets a turn in every round trip.
		share := max(w.limit.Bytes/max(len(w.held)+1, batches), minShare)
		f.bytes = max(least, min(most, share))
	}

	if w.bytes == 0 && f.sent.Sub(w.acked) > idleAfter {
		w.limit.Shortest = 0
		w.latest = 0
	}
	f.countLocked(f.bytes)
	f.load = w.bytes + w.passing
	f.place = w.flights.PushBack(f)
	return f
}

func (w *window) hasRoomLocked() bool { return w.bytes < w.limit.Bytes || w.probe > 0 }

// leave ends a flight.
func (f *flight) leave(succeeded bool) {
	w := f.window
	w.mu.Lock()
	defer w.mu.Unlock()

	// The latency of an overtaken batch is that of its partition, and a failure may not have waited for the disk.
	if succeeded && f.place != nil {
		w.learnLocked(f, time.Now())
	}
	w.dropLocked(f)
	w.resumeLocked()
}

// heldBySilence returns the queues that await a turn, if the failure of f shows that the whole node is silent.
func (f *flight) heldBySilence() []*queue {
	w := f.window
	w.mu.Lock()
	defer w.mu.Unlock()

	now := time.Now()
	switch {
	case now.Sub(f.sent) < FirstAttempt: // it has not timed out
		return nil
	case now.Sub(w.acked) < now.Sub(f.sent)/2: // the node answers other batches
		return nil
	case now.Sub(w.reported) < silentAfter: // many batches time out together, and one report is enough
		return nil
	}

	w.reported = now
	return slices.Clone(w.held)
}

func (f *flight) countLocked(bytes int) {
	if f.passed {
		f.window.passing += bytes
	} else {
		f.window.bytes += bytes
	}
}

func (w *window) dropLocked(f *flight) {
	if f.place != nil {
		w.flights.Remove(f.place)
		f.countLocked(-f.bytes)
		f.place = nil
	}
}

// learnLocked accounts for the success of a batch that still counts.
func (w *window) learnLocked(f *flight, now time.Time) {
	s := overload.Sample{
		Size: float64(f.bytes),
		Load: float64(f.load),
		Took: now.Sub(f.sent),
	}
	w.limit.Observe(s, now)
	w.acked = now
	w.probe = 0

	// Progress restarts the timeouts by itself. More patience for it would only delay the detection of a failure.
	w.latest = min(s.Took, now.Sub(f.moved))

	// Links and journals keep their order, so a batch that has waited twice as long is in neither.
	for {
		oldest := w.flights.Front().Value.(*flight)
		if f.sent.Sub(oldest.sent) < max(s.Took, silentAfter) {
			return
		}
		w.dropLocked(oldest)
	}
}

// resumeLocked arranges for the held queues to get their turns.
func (w *window) resumeLocked() {
	switch {
	case len(w.held) == 0 || w.serving:
	case w.hasRoomLocked():
		w.serving = w.p.spawn(w.serve)
	case !w.ticking && w.p.lifetime.Err() == nil:
		w.ticking = true
		time.AfterFunc(silentAfter, w.tick)
	}
}

// tick lets a full window without responses send a little more, at a quarter of its limit per second.
func (w *window) tick() {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.ticking = false
	if time.Since(w.acked) >= silentAfter+2*w.limit.Shortest {
		w.probe = min(w.probe, 0) + w.limit.Bytes/32
	}
	w.resumeLocked()
}

// serve gives the held queues their turns while there is room.
func (w *window) serve() {
	w.mu.Lock()
	defer w.mu.Unlock()

	for len(w.held) > 0 && w.hasRoomLocked() {
		q := w.held[0]
		w.held[0] = nil
		w.held = w.held[1:]
		silence := time.Since(w.acked)

		w.mu.Unlock()
		q.takeTurn(w, silence)
		w.mu.Lock()
	}

	w.serving = false
	w.resumeLocked()
}

// takeTurn sends the batch for which q has waited in a window. silence is the time since its last success.
func (q *queue) takeTurn(w *window, silence time.Duration) {
	q.mu.Lock()

	// Records that waited behind other partitions have not waited for a leader, so that time must not expire them.
	advanced := time.Now().Add(-silence)
	if q.mu.last == nil && advanced.After(q.mu.advanced) {
		q.mu.advanced = advanced
	}

	q.mu.awaitsTurn = false
	q.mu.turnIn = w
	out := q.pumpLocked(nil)
	q.mu.turnIn = nil
	q.unlock(out)
}

// enterWindowLocked returns room to send b to a node, or a new batch if b is nil. It returns nil if q must wait.
func (q *queue) enterWindowLocked(to Target, b *pendingBatch) *flight {
	var least, most int
	if b != nil {
		least = b.size
	} else {
		least = q.mu.calls[0].size
		most = min(int(q.waiting.Load()), q.limit())
	}

	w := q.linkLocked(to.Node).window // node 0 is this node
	f := w.enter(q, max(least, 1), most, q.mu.turnIn == w)
	q.mu.turnIn = nil
	q.mu.awaitsTurn = f == nil
	return f
}
