package raftlog

import "time"

// Catch-up competes with new writes for the disk, the network and the processor. It may always use a
// base rate. Beyond that rate it may have an allowance of bytes in flight, which doubles while those writes do not
// suffer. Once they do, it has no allowance for a while, and then starts again with a small one.
//
// The allowance is a size and not a rate, because the size bounds the queue in which a write can wait.
//
// A node times its writes from their append to their commit. That covers all three resources, and also
// the groups that the node only follows, whose commits wait for its acknowledgement.

const (
	// pacedWindowsPerSecond times Config.MaxCatchUpBytes is the base rate of
	// catch-up while it is paced.
	pacedWindowsPerSecond = 1
	// liveWriteFactor is how many further bytes each newly written byte allows, so
	// that followers gain on the leader at any load.
	liveWriteFactor = 3
	// paceAfterWrite is how long pacing lasts after a write.
	paceAfterWrite = time.Second
)

// pacer limits the speed of catch-up while the node takes new writes.
type pacer struct {
	window    int // Config.MaxCatchUpBytes
	credit    int // bytes allowed by new writes, at most window
	lastWrite time.Time
	next      time.Time // no batch starts earlier
	harm      harmWatch
}

// wrote accounts for a new write. Its credit first ends a pending delay: otherwise
// the credit would overflow during the delay, and followers would lose ground.
func (p *pacer) wrote(now time.Time, bytes int) {
	credit := p.credit + liveWriteFactor*bytes
	if p.next.After(now) {
		owed := int(p.next.Sub(now).Seconds() * float64(p.window) * pacedWindowsPerSecond)
		if credit >= owed {
			credit -= owed
			p.next = now
		}
	}

	p.lastWrite = now
	p.credit = min(credit, p.window)
}

// active reports whether catch-up is paced.
func (p *pacer) active(now time.Time) bool {
	return p.harm.doublings < maxDoublings && now.Sub(p.lastWrite) < paceAfterWrite
}

// allowance returns the bytes in flight to a node below which a batch need not wait for the base rate.
// It is a part of the node's window.
func (p *pacer) allowance(now time.Time, window int) int {
	switch {
	case !p.active(now):
		return window
	case p.harm.holds(now):
		return 0
	}
	return window >> (maxDoublings - p.harm.doublings)
}

// sent accounts for a batch that started at the given time.
func (p *pacer) sent(started time.Time, bytes int) {
	free := min(bytes, p.credit)
	p.credit -= free
	if bytes == free || !p.active(started) {
		return
	}

	// Batches within the allowance leave no debt, which would stop catch-up during the next hold.
	if p.next.Before(started) || !p.harm.holds(started) {
		p.next = started
	}
	seconds := float64(bytes-free) / float64(p.window) / pacedWindowsPerSecond
	p.next = p.next.Add(time.Duration(seconds * float64(time.Second)))
}

// A timedWrite is the one entry of a group whose commit is being timed. It is zero if there is none.
type timedWrite struct {
	index    Index
	appended time.Time
}

// writeTimes sums up the timed writes that were committed during one tick.
type writeTimes struct {
	count int
	total time.Duration
}

func (w writeTimes) mean() time.Duration { return w.total / time.Duration(w.count) }

// busy reports whether writes were waiting for half of period or more. Their rate then depends on
// their latency, because many writers send the next record only after the last.
func (w writeTimes) busy(period time.Duration) bool { return w.total >= period/2 }

// timeWrites is called with the effects of g, whose Append may be nil.
func timeWrites(g *Group, a *Append) {
	timed := &g.loop.timedWrite
	commit := g.loop.core.hard.Commit
	if timed.index != 0 && timed.index <= commit {
		g.shard.writeTimes.count++
		g.shard.writeTimes.total += time.Since(timed.appended)
		*timed = timedWrite{}
	}

	if timed.index != 0 || a == nil || len(a.Frame.Entries) == 0 || g.id == MetadataGroup {
		return
	}
	// Entries that arrive committed are this node's own catch-up.
	if last := a.Frame.Entries[len(a.Frame.Entries)-1].Index; last > commit {
		*timed = timedWrite{index: last, appended: time.Now()}
	}
}

// tick judges the writes that were committed since the last tick.
func (c *catchUp) tick() {
	var writes writeTimes
	for _, s := range c.loop.shards.all {
		writes.count += s.writeTimes.count
		writes.total += s.writeTimes.total
		s.writeTimes = writeTimes{}
	}

	switch harm := &c.pacer.harm; {
	case writes.count == 0:
	case len(c.peers) == 0:
		c.pacer.lastWrite = time.Now() // so that the first batches of a catch-up are paced too
		harm.learn(time.Now(), writes, c.loop.h.cfg.Tick)
	default:
		harm.judge(time.Now(), writes, c.loop.h.cfg.Tick)
	}
}

const (
	// noticeableDelay is the added latency from which writes suffer even if they are rare.
	noticeableDelay = 25 * time.Millisecond

	// maxDoublings takes the allowance from its first size, which is one message by default, to the whole window.
	maxDoublings = 4

	// Catch-up is held at its base rate for firstHold after writes have suffered, which may have been by chance.
	// Each attempt to go faster that soon fails makes the hold holdGrowth times as long, up to longestHold.
	firstHold   = 200 * time.Millisecond
	holdGrowth  = 4
	longestHold = 15 * time.Second
)

// A harmWatch decides when catch-up is held at its base rate, and when its allowance doubles. It reads no clock.
type harmWatch struct {
	// usual is the latency of writes without catch-up, or 0 if it is unknown. An estimate that is too
	// low only slows catch-up down, so it falls at once and rises slowly.
	usual time.Duration
	hold  time.Duration // the length of the latest hold; 0 before the first
	until time.Time     // monotonic; the end of that hold

	doublings int       // of the allowance, since the catch-up began or was last held
	doubled   time.Time // monotonic; the latest of them
}

func (h *harmWatch) holds(now time.Time) bool { return now.Before(h.until) }

// sinceRaise returns for how long the allowance has had its size. It is negative during a hold.
func (h *harmWatch) sinceRaise(now time.Time) time.Duration {
	return min(now.Sub(h.until), now.Sub(h.doubled))
}

// learn takes the writes of a period without catch-up.
func (h *harmWatch) learn(now time.Time, writes writeTimes, period time.Duration) {
	if h.usual == 0 {
		h.usual = writes.mean()
	}
	h.usual = min(writes.mean(), h.usual+h.usual/8)
	h.doublings = 0
	h.doubled = now

	// A busy node has little to spare, so a catch-up that begins now is held at first.
	if writes.busy(period) && h.until.Before(now.Add(firstHold)) {
		h.hold = firstHold
		h.until = now.Add(firstHold)
	}
}

// judge takes the writes of a period with catch-up.
func (h *harmWatch) judge(now time.Time, writes writeTimes, period time.Duration) {
	h.usual = min(h.usual, writes.mean())

	delay := writes.mean() - h.usual
	lowersRate := writes.busy(period) && delay > h.usual/2
	if !lowersRate && delay <= noticeableDelay {
		// Writes that began before the last raise say nothing about it.
		if h.doublings < maxDoublings && h.sinceRaise(now) >= period+writes.mean() {
			h.doublings++
			h.doubled = now
		}
		return
	}

	switch lasted := h.sinceRaise(now); {
	case lasted < 0: // it is still held
	case h.hold > 0 && lasted < max(h.hold, time.Second): // an earlier hold has not helped
		h.hold = min(holdGrowth*h.hold, longestHold)
	default:
		h.hold = firstHold
	}
	h.until = now.Add(h.hold)
	h.doublings = 0
}
