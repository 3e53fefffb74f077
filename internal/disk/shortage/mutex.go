package shortage

import "sync"

// Mutex is a lock that may be held across Retrier.Do. Goroutines that wait for a
// sync.Mutex stop the clock of testing/synctest, so the holder's timer would
// never fire. The zero value is unlocked.
type Mutex struct {
	once sync.Once
	held chan struct{}
}

// Lock locks m.
func (m *Mutex) Lock() {
	m.once.Do(func() { m.held = make(chan struct{}, 1) })
	m.held <- struct{}{}
}

// Unlock unlocks m, which must be locked.
func (m *Mutex) Unlock() { <-m.held }

// TryLock locks m if that needs no wait, and reports whether it did.
func (m *Mutex) TryLock() bool {
	m.once.Do(func() { m.held = make(chan struct{}, 1) })
	select {
	case m.held <- struct{}{}:
		return true
	default:
		return false
	}
}
