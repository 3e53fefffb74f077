package raftlog

import (
	"slices"
	"time"
)

// ElectionTimeout returns the configured election timeout, as a duration and in
// the ticks that Status and Progress count.
func (h *Host) ElectionTimeout() (timeout time.Duration, ticks int) {
	return time.Duration(h.cfg.ElectionTicks) * h.cfg.Tick, h.cfg.ElectionTicks
}

// statusStale reports whether the published status of g needs a refresh in this
// tick although nobody asked for it. Without one, an infrequent reader such as a
// metrics scrape would see the state as of its previous read. Idle groups take
// turns, each once per election timeout.
func (l *loop) statusStale(g *Group) bool {
	s := g.status.Load()
	return (l.ticks+g.loop.place)%l.h.cfg.ElectionTicks == 0 || s.Last != g.loop.core.last ||
		slices.ContainsFunc(s.Progress, func(p Progress) bool { return p.Match < s.Last })
}

// publishedStatus is a status as stored by the loop for other goroutines.
type publishedStatus struct {
	Status
	nap *nap // nil if the replica was awake
}

func (l *loop) publishStatus(g *Group) {
	g.status.Store(&publishedStatus{g.loop.core.Status(), g.loop.sleep.nap})
}

// loadStatus returns the published status, adjusted for the time spent asleep.
func (g *Group) loadStatus() Status {
	p := g.status.Load()
	s := p.Status
	if p.nap != nil {
		p.nap.age(&s, int(g.host.ticks.Load()))
	}
	return s
}
