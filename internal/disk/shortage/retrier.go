package shortage

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/backoff"
)

const (
	minPause = 5 * time.Millisecond
	maxPause = 200 * time.Millisecond
)

// A Retrier repeats operations until a shortage ends. The zero value runs each
// operation once. It is safe for concurrent use.
type Retrier struct {
	policy atomic.Pointer[Policy]

	mu struct {
		sync.Mutex
		waiting int
		err     error // most recent, while waiting > 0
	}
}

// Policy configures a Retrier.
type Policy struct {
	// Stop ends all waiting when it is closed. A waiting operation is tried one
	// last time.
	Stop <-chan struct{}
	// Relieve is called with the error of each failed attempt, and may free
	// resources. It must not be nil.
	Relieve func(error)
}

// Enable turns retries on.
func (r *Retrier) Enable(p Policy) { r.policy.Store(&p) }

// Do calls op until its result is not a shortage, and returns that result.
func (r *Retrier) Do(op func() error) error {
	err := op()
	p := r.policy.Load()
	if p == nil || !Is(err) {
		return err
	}
	r.beginWait(err)
	defer r.endWait()
	timer := time.NewTimer(minPause)
	defer timer.Stop()
	for pause := minPause; Is(err); err = op() {
		p.Relieve(err)
		select {
		case <-p.Stop:
			return op()
		case <-timer.C:
		}
		pause = backoff.Next(pause, minPause, maxPause)
		timer.Reset(pause)
	}
	return err
}

// Err returns the error of a waiting operation, or nil if none is waiting.
func (r *Retrier) Err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.err
}

func (r *Retrier) beginWait(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.waiting++
	r.mu.err = err
}

func (r *Retrier) endWait() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.waiting--
	if r.mu.waiting == 0 {
		r.mu.err = nil
	}
}

// Get is Do for an operation that returns a value.
func Get[T any](r *Retrier, op func() (T, error)) (v T, err error) {
	err = r.Do(func() (err error) {
		v, err = op()
		return err
	})
	return v, err
}
