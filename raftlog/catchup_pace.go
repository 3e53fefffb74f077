package raftlog

import "time"

const (
	// pacedWindowsPerSecond times Config.MaxCatchUpBytes is the base rate of
	// catch-up on a node that also takes new writes.
	pacedWindowsPerSecond = 1
	// liveWriteFactor is how many further bytes each newly written byte allows, so
	// that followers gain on the leader at any load.
	liveWriteFactor = 3
	// paceAfterWrite is how long pacing lasts after a write.
	paceAfterWrite = time.Second
)

// pacer limits the rate of catch-up while the node takes new writes, with which it
// competes for the disk, the network and the loop. An idle node is not limited.
type pacer struct {
	window    int // Config.MaxCatchUpBytes
	credit    int // bytes allowed by new writes, at most window
	lastWrite time.Time
	next      time.Time // no batch starts earlier
}

// wrote accounts for a new write. Its credit first ends a pending delay: otherwise
// the credit would overflow during the delay, and followers would lose ground.
func (p *pacer) wrote(now time.Time, bytes int) {
	credit := p.credit + liveWriteFactor*bytes
	if p.next.After(now) {
		if owed := int(p.next.Sub(now).Seconds() * float64(p.window) * pacedWindowsPerSecond); credit >= owed {
			credit, p.next = credit-owed, now
		}
	}
	p.lastWrite, p.credit = now, min(credit, p.window)
}

func (p *pacer) active(now time.Time) bool { return now.Sub(p.lastWrite) < paceAfterWrite }

// sent accounts for a batch that started at the given time.
func (p *pacer) sent(started time.Time, bytes int) {
	free := min(bytes, p.credit)
	p.credit -= free
	if bytes == free || !p.active(started) {
		return
	}
	if p.next.Before(started) {
		p.next = started
	}
	seconds := float64(bytes-free) / float64(p.window) / pacedWindowsPerSecond
	p.next = p.next.Add(time.Duration(seconds * float64(time.Second)))
}
