package raftlog

import "time"

// A host without peers and without work has no timer that needs its ticks, so it rests: it ticks
// rarely, which spares an idle process most of its wakeups. Every input causes a turn, and the
// turn that brings work restores the usual rate.

// maxRestInterval is the longest time between the ticks of a resting host.
const maxRestInterval = time.Second

// mayRest reports whether the host has no peers, and nothing in progress that counts ticks.
func (l *loop) mayRest() bool {
	q := &l.journal
	usesDisk := q.writing || q.unproven || len(q.filling.frames) > 0 || len(l.prewriting) > 0 || l.shortageTicks > 0
	if usesDisk || len(l.links.all) > 0 || len(l.awake) != 1 || l.suspects.group != nil {
		return false
	}

	// Any other group needs ticks to fall asleep.
	g := l.awake[0]
	core := g.loop.core
	alone := core.soleVoter() && len(core.conf.Learners) == 0
	return g.id == MetadataGroup && alone && core.confSafe() && core.idle()
}

// beginRest is called after each tick.
func (l *loop) beginRest() {
	if l.stride > 1 || !l.mayRest() {
		return
	}

	// A shortage in the store causes no turn, and must be seen before it counts as a stall.
	interval := min(maxRestInterval, l.h.cfg.StallTimeout/2)
	if stride := int(interval / l.h.cfg.Tick); stride > 1 {
		l.setStride(stride)
	}
}

// endRest is called after each turn.
func (l *loop) endRest() {
	if l.stride > 1 && !l.mayRest() {
		l.setStride(1)
	}
}

func (l *loop) setStride(stride int) {
	l.stride = stride
	l.ticker.Stop()
	l.ticker = time.NewTicker(time.Duration(stride) * l.h.cfg.Tick)
}
