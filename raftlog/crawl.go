package raftlog

import (
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// A leader whose own link has become thin still commits, but too late for its callers. This file replaces such a
// leader. Late commits have other causes too, for which an election is no cure, so all of this must hold:
//
//   - Commits have been late for two thirds of a stall period, although the disks of a quorum were idle.
//   - The node has sent little in that time. Otherwise its link is only overloaded.
//   - Timed probes among the other voters are fast. The leader requests them with hintLate, and each follower
//     reports its result with hintFastLinks. Older releases ignore the request, so their leader stays.
//   - Timed probes from the leader take long to reach a quorum.

const (
	// lateCommit is the time from which a commit counts as late.
	lateCommit = 500 * time.Millisecond
	// crawlRate is the most that a node whose link crawls sends, in bytes per second.
	crawlRate = 256 << 10
	// askPeriods is the number of stall periods after which a leader repeats a request that has found no fast links.
	askPeriods = 6

	// A timed probe shows a link that crawls if it takes slowSample, and a fast link if it takes at most fastSample.
	// Those are about 170 kbit/s for one connection, and 1 Mbit/s.
	slowSample = 1500 * time.Millisecond
	fastSample = 250 * time.Millisecond
	// recoveredSample is well below slowSample, so that leadership does not return to a link that is merely idle.
	recoveredSample = slowSample / 3

	// smallSampleBytes is the size of a follower's first probe, which a link of 32 kbit/s must bear beside its heartbeats.
	smallSampleBytes = 512
)

// lateCommits is the current series of ticks in which a group that this node leads had a late commit.
type lateCommits struct {
	began, last int    // ticks
	sent        uint64 // the bytes that the node had sent when it began
}

// crawlWatch is the part of one replica in finding a leader whose link crawls.
type crawlWatch struct {
	// A leader times the commit of one entry after another.
	awaited Index
	since   int // tick

	asksUntil  int  // the tick until which a leader sets hintLate
	askedUntil int  // the tick until which a follower acts on that hint
	fastLinks  bool // the follower sets hintFastLinks
}

// watchCrawl is called for each tick of g.
func (l *loop) watchCrawl(g *Group) {
	w := &g.loop.crawlWatch
	core := g.loop.core
	leads := core.isLeader() && core.failed == nil
	w.fastLinks = !leads && l.ticks < w.askedUntil && l.linksAreFast(g)

	if !leads || core.hard.Commit >= w.awaited {
		w.awaited = 0
		if leads {
			w.awaited = core.last
		}
		w.since = l.ticks
		return
	}

	late := time.Duration(l.ticks-w.since)*l.h.cfg.Tick >= lateCommit
	if late && core.waitsForNetwork(l.h.cfg.stallPeriod()) {
		l.resignIfCrawling(g)
	}
}

// waitsForNetwork reports whether no disk holds up the leader's commits. It is false if no entries arrive at all,
// which is left to resignIfStalled.
func (c *Core) waitsForNetwork(period int) bool {
	return c.disk == DiskGood && !c.syncing() && c.quorum(c.receptive) && !c.lostAppendsBlockCommit(period)
}

// resignIfCrawling is called for each tick in which a commit of g is late because of the network.
func (l *loop) resignIfCrawling(g *Group) {
	core := g.loop.core
	period := l.h.cfg.stallPeriod()
	ticks := l.noteLateCommit()
	fast := func(r ReplicaID) bool { return core.heardRecently(r) && core.contacts.find(r).hints&hintFastLinks != 0 }
	othersAreFast := isQuorum(core.conf, fast)

	// If all links are thin, probes only take capacity from the entries. The followers therefore probe first, and seldom.
	phase := ticks % (askPeriods * period)
	if othersAreFast || (phase >= period/4 && phase < period/2) {
		g.loop.crawlWatch.asksUntil = l.ticks + period/3
	}
	if !othersAreFast {
		return
	}

	l.sampleLinks(g, core.receptive)
	slow := func(r ReplicaID) bool { return l.speeds[g.node(r)].atLeast() >= slowSample }
	prompt := core.quorum(func(r ReplicaID) bool { return core.receptive(r) && !slow(r) })

	// Writers back off after about a period of failures, which ends the series. The decision must come before that.
	brief := ticks < period*2/3
	if prompt || brief || core.resignation.resigned || !core.replaceable() || core.Resign() != nil {
		return
	}

	l.suspectSelf(g, 0)
	l.suspects.crawled = true
	g.logger().Warn("resigning, because this node's link is too slow for its entries",
		zap.Duration("for", time.Duration(ticks)*l.h.cfg.Tick))
}

// noteLateCommit returns for how many ticks commits have been late while the node has sent little.
func (l *loop) noteLateCommit() (ticks int) {
	s := &l.lateCommits
	period := l.h.cfg.stallPeriod()
	sent := l.h.stats.bytesSent.Load()

	// A burst at the start of a series is spread over a whole period.
	allowed := crawlRate * (time.Duration(max(l.ticks-s.began, period)) * l.h.cfg.Tick).Seconds()
	if s.last == 0 || l.ticks-s.last > period/3 || float64(sent-s.sent) > allowed {
		s.began = l.ticks
		s.sent = sent
	}

	s.last = l.ticks
	return l.ticks - s.began
}

// noteLate records the request of a leader whose commits are late, if m has one.
func (l *loop) noteLate(g *Group, m *pb.Message) {
	if m.GetType() == pb.MsgHeartbeat && m.GetRejectHint()&hintLate != 0 {
		g.loop.crawlWatch.askedUntil = l.ticks + hintElections*l.h.cfg.ElectionTicks
	}
}

// linksAreFast times a follower's links to the other followers, and reports whether those to a quorum are fast.
func (l *loop) linksAreFast(g *Group) bool {
	core := g.loop.core
	follows := func(r ReplicaID) bool { return r != core.status.Leader && r != g.replica }

	// A full probe would block a very thin link for seconds. It cannot be fast unless a small probe is.
	l.sendSamples(g, l.smallSpeeds, smallSampleBytes, follows)
	l.sampleLinks(g, func(r ReplicaID) bool { return follows(r) && l.smallSpeeds[g.node(r)].within(fastSample) })

	return core.quorum(func(r ReplicaID) bool { return follows(r) && l.speeds[g.node(r)].within(fastSample) })
}

// linksHaveRecovered times the links to the voters of g, and reports whether those to a quorum no longer crawl.
func (l *loop) linksHaveRecovered(g *Group) bool {
	l.sampleLinks(g, func(r ReplicaID) bool { return r != g.replica })
	return g.loop.core.quorum(func(r ReplicaID) bool { return l.speeds[g.node(r)].within(recoveredSample) })
}
