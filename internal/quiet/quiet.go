// Package quiet lets the client of a mirror stop the traffic that only serves to notice failures quickly, for as long as
// no call waits for that.
//
// Such a client has one [Mode], which is either awake or quiet. While it is awake, the client behaves like any other.
// While it is quiet:
//
//	transport   both ends of its connections ping rarely (tcp_quiet.go)
//	peers       it neither probes nor watches the members
//	metastore   it asks for the metadata every two minutes, instead of keeping a long poll
//	topic       a partition's leader holds its wait for records for minutes
//
// A call that is answered promptly wakes nothing, so a quiet client can also do occasional work.
package quiet

import (
	"sync"
	"time"

	"github.com/stelelog/stele/internal/notify"
)

const (
	// lateAfter is how long a call may wait before it wakes the client. It exceeds the round trip of a satellite.
	lateAfter = time.Second
	// doubtFor is how long a failure keeps the client awake. It leaves time to find a silent member, or a detour.
	doubtFor = 10 * time.Second
	// Calls that keep coming for busyAfter, with no pause of busyPause, keep the client awake too. They may be the
	// retries of a caller that needs newer metadata.
	busyAfter = 5 * time.Second
	busyPause = 3 * time.Second
)

// activity is what a client's calls have shown. It does no I/O.
type activity struct {
	late        int       // calls that have waited for lateAfter, and still wait
	doubted     time.Time // the latest failure
	first, last time.Time // of the latest series of calls
}

func (a *activity) noteCall(now time.Time) {
	if now.Sub(a.last) >= busyPause {
		a.first = now
	}
	a.last = now
}

func (a *activity) awake(now time.Time) bool {
	busy := a.last.Sub(a.first) >= busyAfter && now.Sub(a.last) < busyPause
	return busy || a.late > 0 || now.Sub(a.doubted) < doubtFor
}

// A Mode says whether a client is quiet. It is safe for concurrent use. The zero Mode is awake until Allow is called,
// and a nil Mode, which every other node has, is always awake.
type Mode struct {
	woken notify.Signal

	mu       sync.Mutex
	allowed  bool
	activity activity
}

// Allow records that the cluster supports quiet clients.
func (m *Mode) Allow() {
	m.change(func() { m.allowed = true })
}

// Quiet reports whether the client is quiet now.
func (m *Mode) Quiet() bool {
	if m == nil {
		return false
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	return m.quietLocked()
}

func (m *Mode) quietLocked() bool { return m.allowed && !m.activity.awake(time.Now()) }

// Woken returns a channel that is closed when the client next stops being quiet. Call it before Quiet.
func (m *Mode) Woken() <-chan struct{} {
	if m == nil {
		return nil
	}
	return m.woken.Wait()
}

// Doubt keeps the client awake for a while, because a member or the path to it may have failed.
func (m *Mode) Doubt() {
	m.change(func() { m.activity.doubted = time.Now() })
}

// Begin notes a call that expects a prompt response. The caller must call end when it has returned, which reports
// whether it was late.
func (m *Mode) Begin() (end func() (late bool)) {
	m.change(func() { m.activity.noteCall(time.Now()) })
	timer := time.AfterFunc(lateAfter, func() {
		m.change(func() { m.activity.late++ })
	})

	return func() bool {
		late := !timer.Stop()
		if late {
			m.change(func() { m.activity.late-- })
		}
		return late
	}
}

// change runs f under the lock, and signals if that wakes the client.
func (m *Mode) change(f func()) {
	if m == nil {
		return
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	was := m.quietLocked()
	f()
	if was && !m.quietLocked() {
		m.woken.Broadcast()
	}
}

// A Holder is a node's network. The components that use it find the node's Mode there, so that their public
// configurations need no field for it.
type Holder interface {
	QuietMode() *Mode
}
