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
