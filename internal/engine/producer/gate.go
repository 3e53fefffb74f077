package producer

import (
	"runtime"
	"sync"
	"time"
)

const (
	// gateBatches is the number of batches in flight from which a producer holds back small ones.
	gateBatches = 4
	// Small batches are held back for at most holdPerBatch for each batch in flight, and maxHold in
	// all, so a few slow partitions barely delay the others.
	holdPerBatch = 500 * time.Microsecond
	maxHold      = 20 * time.Millisecond
)

// gate holds back small batches while a producer has many in flight. A raft entry
// costs about as much as ten records, so batches that grow while they wait raise
// throughput. Under light load the gate stays open. Its lock comes after a queue's.
type gate struct {
	p *Producer

	mu      sync.Mutex
	flying  int    // batches in flight that were sent since epoch last advanced
	epoch   uint64 // advances when the gate stops waiting for slow batches
	held    []*queue
	timer   *time.Timer   // runs while queues are held
	waited  time.Duration // when timer fires
	opening bool
}

// A ticket records that a batch is counted among a producer's batches in flight.
type ticket struct {
	gate  *gate
	epoch uint64
}

// hold reports whether q must wait. If so, the gate calls q.release later.
func (g *gate) hold(q *queue) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.flying < gateBatches && !g.opening {
		return false
	}
	if len(g.held) == 0 {
		g.waited = 0
		g.extendLocked()
	}
	g.held = append(g.held, q)
	return true
}

// extendLocked starts the timer for the remaining time that queues are held back, if any.
func (g *gate) extendLocked() bool {
	rest := min(time.Duration(g.flying)*holdPerBatch, maxHold) - g.waited
	if rest > 0 {
		g.waited += rest
		g.timer = time.AfterFunc(rest, g.expire)
	}
	return rest > 0
}

func (g *gate) enter() ticket {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.flying++
	return ticket{g, g.epoch}
}

func (t ticket) leave() {
	g := t.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	if t.epoch == g.epoch {
		g.flying--
		g.openLocked()
	}
}

// expire stops counting the batches in flight, so stuck ones delay others only once.
func (g *gate) expire() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.held) == 0 || g.opening || g.extendLocked() {
		return
	}
	g.flying = 0
	g.epoch++
	g.openLocked()
}

func (g *gate) openLocked() {
	if g.flying < gateBatches && len(g.held) > 0 && !g.opening {
		g.timer.Stop()
		g.opening = g.p.spawn(g.open)
	}
}

func (g *gate) open() {
	// Yield to the callbacks, and then to the callers that they wake, so that their next
	// records join the batches.
	runtime.Gosched()
	runtime.Gosched()
	g.mu.Lock()
	held := g.held
	g.held = nil
	g.opening = false
	g.mu.Unlock()
	for _, q := range held {
		q.release()
	}
}
