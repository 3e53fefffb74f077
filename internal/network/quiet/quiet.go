// Package quiet lets an idle client cut down the traffic that only serves to notice failures quickly.
//
// A client on the built-in transport has one [Mode], which is either awake or quiet. While it is awake, the client behaves
// like a member. What it leaves out while it is quiet depends on the mode's [Depth]:
//
//	            Light, for any client                    Deep, for the client of a mirror
//	transport   members ping every 2 s, and it rarely    both ends ping rarely (tcp_quiet.go)
//	peers       no rounds of probes; watches are held    neither probes nor watches
//	metastore   its long poll is held                    it asks every two minutes
//	queue       its waits for jobs are held
//	topic                                                a leader holds its wait for records for minutes
//
// A held call is a long poll that a member keeps for [HoldFor] instead of a few seconds. Its timeout is too long to find
// a silent member, so the client ends it as soon as that member's ping is overdue.
//
// A call that is answered promptly wakes nothing, so a quiet client can also do occasional work.
package quiet

import (
	"sync"
	"time"

	"github.com/stelelog/stele/internal/notify"
)

// HoldFor is how long a member keeps a held call if it has no news.
const HoldFor = time.Minute

// A Depth says how quiet a client is.
type Depth uint8

const (
	Awake Depth = iota
	// Light spares the members' CPU. The client still notices a failure within seconds.
	Light
	// Deep spares a metered link. The client may notice a failure only when it makes a call.
	Deep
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

// A Mode says whether a client is quiet. It is safe for concurrent use. It is awake until Allow is called, and a nil
// Mode, which every other node has, is always awake. The zero Mode has the depth Deep.
type Mode struct {
	woken   notify.Signal
	overdue func(addr string) // nil unless the depth is Light

	mu       sync.Mutex
	allowed  bool
	activity activity
}

// NewLight returns a Mode of the depth Light. It calls overdue, which must not block, with the address of a member that
// has missed its ping.
func NewLight(overdue func(addr string)) *Mode { return &Mode{overdue: overdue} }

// IsLight reports whether the client has the depth Light whenever it is quiet.
func (m *Mode) IsLight() bool { return m != nil && m.overdue != nil }

// Depth returns how quiet the client is now.
func (m *Mode) Depth() Depth {
	switch {
	case !m.Quiet():
		return Awake
	case m.IsLight():
		return Light
	}
	return Deep
}

// NoteOverdue records that the member at an address has missed its ping.
func (m *Mode) NoteOverdue(addr string) {
	if m.IsLight() {
		m.overdue(addr)
	}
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
