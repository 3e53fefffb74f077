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
	tick   int // of the last probe, which its acknowledgement repeats
	sentAt time.Time
	took   time.Duration // the round trip of the last probe that was acknowledged, or 0
}

// sampleLinks sends a timed probe to the voters of g. All groups share one per node and stall period.
func (l *loop) sampleLinks(g *Group) {
	period := l.h.cfg.stallPeriod()
	for node, s := range l.speeds {
		if l.ticks-s.tick > 2*period {
			delete(l.speeds, node)
		}
	}

	core := g.loop.core
	for _, p := range *g.peers.Load() {
		s, sampled := l.speeds[p.node]
		recent := sampled && l.ticks-s.tick < period
		if recent || !votes(core.conf, p.replica) || !core.receptive(p.replica) {
			continue
		}

		s.tick = l.ticks
		s.sentAt = time.Now()
		l.speeds[p.node] = s
		l.sendProbe(g, p.replica, Index(s.tick), sampleBytes)
	}
}

// noteSample records the acknowledgement of the timed probe that was sent to node at tick.
func (l *loop) noteSample(node NodeID, tick int) {
	if s, ok := l.speeds[node]; ok && s.tick == tick {
		s.took = time.Since(s.sentAt)
		l.speeds[node] = s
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
