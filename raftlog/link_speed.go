package raftlog

import "time"

// A large entry on a slow link looks like a lost one, but resigning makes it worse: its producer
// must then send it over the same link to the next leader. A leader that waits for large entries
// therefore times a probe to each voter. A link that loses large packets gives no sample.

const (
	// sampleBytes is the size of a timed probe. It is above any MTU.
	sampleBytes = 32 << 10
	// sampleMargin is how many times longer than predicted a transfer may take.
	sampleMargin = 4
)

// A speedSample is the last measurement of the link to a node.
type speedSample struct {
	id           Index // of the last probe, which its acknowledgement repeats
	tick         int   // of the last probe
	sentAt       time.Time
	took         time.Duration // the round trip of the last probe that was acknowledged, or 0
	acknowledged bool          // any probe is
	open         bool          // the last probe is not acknowledged yet
}

// atLeast returns the least time that a probe takes, which is 0 without a sample.
func (s speedSample) atLeast() time.Duration {
	if s.open {
		return max(s.took, time.Since(s.sentAt))
	}
	return s.took
}

// within reports whether a probe is known to take at most d.
func (s speedSample) within(d time.Duration) bool { return s.acknowledged && s.atLeast() <= d }

// linkSamples has the last probe of one size to each node.
type linkSamples map[NodeID]speedSample

// sampleLinks sends a timed probe of sampleBytes to the wanted voters of g.
func (l *loop) sampleLinks(g *Group, wanted func(ReplicaID) bool) {
	l.sendSamples(g, l.speeds, sampleBytes, wanted)
}

// sendSamples sends a timed probe of size bytes to the wanted voters of g. All groups share one per node and stall period.
func (l *loop) sendSamples(g *Group, samples linkSamples, size int, wanted func(ReplicaID) bool) {
	period := l.h.cfg.stallPeriod()
	for node, s := range samples {
		if l.ticks-s.tick > 2*period {
			delete(samples, node)
		}
	}

	core := g.loop.core
	for _, p := range *g.peers.Load() {
		s, sampled := samples[p.node]
		recent := sampled && l.ticks-s.tick < period
		if recent || !votes(core.conf, p.replica) || !wanted(p.replica) {
			continue
		}

		l.lastSample++
		s.id = l.lastSample
		s.tick = l.ticks
		s.sentAt = time.Now()
		s.open = true
		samples[p.node] = s
		l.sendProbe(g, p.replica, s.id, size)
	}
}

// acknowledge records that a probe has reached node, unless it is not the last of these samples.
func (samples linkSamples) acknowledge(node NodeID, id Index) {
	if s, ok := samples[node]; ok && s.id == id {
		s.took = time.Since(s.sentAt)
		s.acknowledged = true
		s.open = false
		samples[node] = s
	}
}

// transferTicks returns the time to allow for sending bytes to the voters of g, or 0 without a sample.
func (l *loop) transferTicks(g *Group, bytes int) int {
	var slowest time.Duration
	for _, r := range g.loop.core.conf.Voters {
		slowest = max(slowest, l.speeds[g.node(r)].took)
	}
	return int(sampleMargin * slowest * time.Duration(bytes/sampleBytes) / l.h.cfg.Tick)
}
