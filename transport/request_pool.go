package transport

import (
	"slices"
	"sync"
	"time"
)

// The request pool bounds the memory of all clients' requests, from when a request is read until its handler returns. A
// request that finds no space stays in its socket. It reserves its whole size at once, so half-read requests never wait
// for each other. Responses are not counted, so clients that read slowly cannot keep out those that write.
//
// The pool has one part for each class of request. A request may use the part of its own class and those of the classes
// before it. So the requests that hold the most space for the longest cannot keep out the others.

type requestClass int

// A request is slow if it needs more than slowArrival to arrive, and huge if it has more than maxOrdinaryRequest bytes.
const (
	slowAndHuge requestClass = iota
	slowOrHuge
	ordinaryRequest
	numRequestClasses
)

const (
	slowArrival = 2 * time.Second
	// maxOrdinaryRequest is twice the size up to which a producer fills a batch.
	maxOrdinaryRequest = 2 << 20
)

// classifyRequest returns the class of a request of size bytes, of which each is expected to take perByte to arrive.
func classifyRequest(size int, perByte time.Duration) requestClass {
	slow := perByte > slowArrival/time.Duration(size)
	huge := size > maxOrdinaryRequest

	switch {
	case slow && huge:
		return slowAndHuge
	case slow || huge:
		return slowOrHuge
	}
	return ordinaryRequest
}

// A requestPool is safe for concurrent use.
type requestPool struct {
	mu      sync.Mutex
	parts   [numRequestClasses]poolPart
	waiting []*reservation // the oldest first
}

type poolPart struct {
	limit, used int
	arriving    int       // its requests that are still being read
	moved       time.Time // when one of its requests last arrived or ended
}

// fits reports whether the part has space for size bytes. An empty part takes a request of any size.
func (p *poolPart) fits(size int) bool { return p.used == 0 || p.used+size <= p.limit }

// A reservation is the space of one request.
type reservation struct {
	pool    *requestPool
	class   requestClass
	size    int
	granted chan struct{} // closed once it has a part

	// These fields are guarded by pool.mu.
	part    *poolPart
	arrived bool
}

// init sizes the pool. A node's send queue has an eighth of its memory budget, so the pool has half of the budget. One
// user's limit always fits in the first part.
func (p *requestPool) init(cfg *TCPConfig) {
	common := max(2*min(cfg.QueueBytes.Calls, 256<<20), cfg.UserLimits.Bytes)
	p.parts[slowAndHuge].limit = common
	p.parts[slowOrHuge].limit = common / 2
	p.parts[ordinaryRequest].limit = common / 2
}

// reserve asks for space without waiting for it. The caller must release the reservation, even if it is never granted.
func (p *requestPool) reserve(class requestClass, size int) *reservation {
	r := &reservation{
		pool:    p,
		class:   class,
		size:    size,
		granted: make(chan struct{}),
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	p.waiting = append(p.waiting, r)
	p.grantLocked()
	return r
}

// grantLocked gives space to the waiting requests, in order. No request takes a part for which an older one waits, so
// every wait ends.
func (p *requestPool) grantLocked() {
	var firstOpen requestClass
	p.waiting = slices.DeleteFunc(p.waiting, func(r *reservation) bool {
		for class := firstOpen; class <= r.class; class++ {
			if part := &p.parts[class]; part.fits(r.size) {
				part.used += r.size
				part.arriving++
				r.part = part
				close(r.granted)
				return true
			}
		}

		firstOpen = max(firstOpen, r.class+1)
		return false
	})
}

// isStuck reports whether r waits only for requests whose handlers have all been running for at least d. A request that
// is still being read does not count as stuck, because its connection is closed if its bytes stop.
func (r *reservation) isStuck(d time.Duration) bool {
	r.pool.mu.Lock()
	defer r.pool.mu.Unlock()

	moves := func(p poolPart) bool { return p.arriving > 0 || time.Since(p.moved) < d }
	return r.part == nil && !slices.ContainsFunc(r.pool.parts[:r.class+1], moves)
}

// noteArrived notes that the request has been read.
func (r *reservation) noteArrived() {
	r.pool.mu.Lock()
	defer r.pool.mu.Unlock()

	r.arrived = true
	r.part.arriving--
	r.part.moved = time.Now()
}

// release frees the space, or withdraws the request for it. r may be nil.
func (r *reservation) release() {
	if r == nil {
		return
	}

	p := r.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	defer p.grantLocked()

	if r.part == nil {
		p.waiting = slices.DeleteFunc(p.waiting, func(other *reservation) bool { return other == r })
		return
	}

	r.part.used -= r.size
	r.part.moved = time.Now()
	if !r.arrived {
		r.part.arriving--
	}
}
