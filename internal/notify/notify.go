// Package notify wakes goroutines that wait for a change of state.
package notify

import "sync"

// A Signal wakes any number of waiters. The zero value is ready to use, and it is
// safe for concurrent use. To miss no change, call Wait before reading the state.
type Signal struct {
	mu sync.Mutex
	ch chan struct{} // nil without waiters
}

// Wait returns a channel that the next Broadcast closes.
func (s *Signal) Wait() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ch == nil {
		s.ch = make(chan struct{})
	}
	return s.ch
}

// Broadcast wakes all current waiters. It does not allocate.
func (s *Signal) Broadcast() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ch != nil {
		close(s.ch)
		s.ch = nil
	}
}

// Closed reports whether ch is closed. Nothing may be sent on ch.
func Closed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

// Wake sends on ch, which has a capacity of one, unless a value is already waiting.
func Wake(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}
