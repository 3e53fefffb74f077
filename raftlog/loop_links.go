package raftlog

import (
	"slices"
	"sync/atomic"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// links is the loop's view of which other hosts are alive.
type links struct {
	enabled bool // Config.Sleep has returned true
	process uint64
	all     []*link
	anyBusy bool // some peer's loop is late, as of this tick
	anyLow  bool // some link may be limited

	beat         *time.Timer  // runs while beatInterval is not 0
	beatInterval atomic.Int64 // of extra heartbeats for peers with shorter timeouts, or 0

	late      *time.Timer // fires if the loop misses a round of pings
	lastRound atomic.Pointer[[]addressedPing]
}

type addressedPing struct {
	to NodeID
	ping
}

func (ks *links) find(node NodeID) *link {
	for _, k := range ks.all {
		if k.node == node {
			return k
		}
	}
	return nil
}

// link returns the link to node, creating it if necessary.
func (l *loop) link(node NodeID) *link {
	k := l.links.find(node)
	if k == nil {
		newID := func() uint64 { return max(l.h.cfg.Rand(), 1) }
		k = &link{node: node, newID: newID, local: newID(), heard: l.ticks}
		l.links.all = append(l.links.all, k)
	}
	return k
}

// enableLinks starts pings once Config.Sleep allows them, and reports whether it does.
func (l *loop) enableLinks() bool {
	ks := &l.links
	cfg := &l.h.cfg
	if !ks.enabled && cfg.Sleep != nil && cfg.Sleep() {
		ks.enabled = true
		ks.process = cfg.Rand()
		ks.late = time.NewTimer(l.lateAfter())
		l.h.wg.Go(l.pingWhileBusy)
	}
	return ks.enabled
}

// checkLinks runs at the start of a tick and detects silent nodes.
func (l *loop) checkLinks() {
	ks := &l.links
	cfg := &l.h.cfg
	if !l.enableLinks() {
		return
	}

	for _, s := range l.shards.all {
		for node := range s.out.peers {
			l.link(node)
		}
	}

	ks.anyBusy = false
	ks.anyLow = false
	for _, k := range ks.all {
		if events := k.expire(l.ticks, cfg.ElectionTicks); events != 0 {
			l.ping(k)
			l.linkChanged(k, events, false)
		}
		ks.anyBusy = ks.anyBusy || (k.up() && k.busy)
		ks.anyLow = ks.anyLow || k.limited()
	}

	ks.all = slices.DeleteFunc(ks.all, func(k *link) bool {
		sendsTo := func(s *shard) bool { return s.out.peers[k.node] != nil }
		return k.remote == 0 && k.sleepers == 0 && !slices.ContainsFunc(l.shards.all, sendsTo)
	})
	l.adaptBeat()
}

// adaptBeat adapts this host to peers with shorter timeouts, as in a rolling change of the
// timing settings. If its own heartbeats would come less than twice per election timeout of
// some other node, it adds heartbeats and pings at a quarter of that timeout. Its own timeouts
// do not change.
func (l *loop) adaptBeat() {
	ks := &l.links
	opts := l.h.cfg.coreOptions()
	own, _ := l.h.ElectionTimeout()
	shortest := own.Truncate(time.Millisecond)
	for _, k := range ks.all {
		if k.remote != 0 && k.timeout > 0 {
			shortest = min(shortest, k.timeout)
		}
	}

	var interval time.Duration
	if shortest < own.Truncate(time.Millisecond) && time.Duration(opts.coastTicks())*l.h.cfg.Tick > shortest/2 {
		interval = max(shortest/4, time.Millisecond)
	}

	if old := ks.beatInterval.Swap(int64(interval)); interval != 0 && old != int64(interval) {
		ks.beat.Reset(0)
	}
}

// beat sends one extra round of heartbeats and pings.
func (l *loop) beat() {
	interval := time.Duration(l.links.beatInterval.Load())
	if interval == 0 || l.h.Failed() != nil {
		return
	}

	for _, g := range l.awake {
		if g.loop.leading && g.loop.sleep.period == nil && g.loop.open(l) {
			g.loop.core.stepLocal(pb.MsgBeat)
			l.mark(g)
		}
	}

	l.sendPings(true)
	l.links.beat.Reset(interval)
}

// sendPings sends waiting sleep and wake records, and pings every node if a round is due.
func (l *loop) sendPings(due bool) {
	ks := &l.links
	for _, k := range ks.all {
		if due || k.hasUnsent() {
			l.ping(k)
		}
	}
	if !due {
		return
	}

	// pingWhileBusy cannot read the links, so it gets a copy of this round without records.
	round := make([]addressedPing, 0, len(ks.all))
	for _, k := range ks.all {
		if k.up() {
			round = append(round, addressedPing{k.node, l.nextPing(k, 0)})
		}
	}
	ks.lastRound.Store(&round)
	if len(round) == 0 {
		ks.late.Stop() // there is nothing to repeat, and a resting host is always late
		return
	}
	ks.late.Reset(l.lateAfter())
}

func (l *loop) ping(k *link) {
	limit := l.h.cfg.MaxFrameBytes/maxSleepRecordBytes - 1
	for more := true; more; more = k.hasUnsent() {
		l.out.send(k.node, ClassControl, l.nextPing(k, limit).encode())
	}
}

// nextPing returns the next ping for k, with this host's disk state and election timeout.
func (l *loop) nextPing(k *link, limit int) ping {
	p := k.nextPing(l.links.process, limit)
	p.full, p.room = l.h.spaceForAppends()
	p.timeout, _ = l.h.ElectionTimeout()
	return p
}

func (l *loop) lateAfter() time.Duration {
	late := time.Duration(l.h.cfg.HeartbeatTicks+1) * l.h.cfg.Tick
	if interval := time.Duration(l.links.beatInterval.Load()); interval != 0 {
		return min(late, interval*3/2)
	}
	return late
}

// pingWhileBusy runs in its own goroutine and repeats the last pings while the loop
// is late. Otherwise one long turn would cost the node all its leaderships. It gives
// up after StallTimeout, so that a stuck loop is treated as a crash.
func (l *loop) pingWhileBusy() {
	ks := &l.links
	h := l.h
	defer ks.late.Stop()

	var last *[]addressedPing
	var late time.Duration
	for {
		select {
		case <-h.stop:
			return
		case <-ks.late.C:
		}

		if round := ks.lastRound.Load(); round != last {
			last = round
			late = 0
		}
		late += l.lateAfter()
		if last == nil || late > h.cfg.StallTimeout || h.Failed() != nil {
			continue
		}

		ks.late.Reset(l.lateAfter())
		if err := l.sendBusy(*last); err != nil {
			h.mailbox.post(func(in *inbox) { in.calls = append(in.calls, func() { l.failHost(err) }) })
		}
	}
}

func (l *loop) sendBusy(round []addressedPing) (err error) {
	defer recoverInto(&err, "Sender")
	for _, p := range round {
		p.busy = true
		l.out.send(p.to, ClassControl, p.encode())
	}
	return nil
}

func (h *Host) handlePing(from NodeID, frame []byte) {
	p, err := decodePing(frame)
	if err != nil {
		h.stats.framesMalformed.Add(1)
		h.cfg.Logger.Warn("dropped a malformed frame", zap.Stringer("from", from), zap.Error(err))
		return
	}
	if !p.isFor(h.cfg.Node) {
		return
	}

	h.mailbox.post(func(in *inbox) { in.calls = append(in.calls, func() { h.loop.receivePing(from, p) }) })
}

func (l *loop) receivePing(from NodeID, p ping) {
	if l.h.Failed() != nil || !l.enableLinks() {
		return
	}

	k := l.link(from)
	remote := k.remote
	timeout := k.timeout
	process := k.process
	events, records := k.receive(p, l.ticks)
	l.links.anyLow = l.links.anyLow || k.limited()

	if k.remote != remote || k.timeout != timeout {
		l.adaptBeat()
	}
	if events != 0 || k.remote != remote {
		l.ping(k)
	}
	if events != 0 {
		restarted := k.process != process
		l.linkChanged(k, events, restarted)
	}

	for _, r := range records {
		l.receiveSleepRecord(k, r)
	}
}

// reachesQuorum reports whether the links to a quorum of g are up.
func (l *loop) reachesQuorum(g *Group) bool {
	return g.loop.core.quorum(func(r ReplicaID) bool { return l.links.find(g.node(r)).up() })
}

// waitsForBusyNode reports whether g's election timer should pause because a node that it
// expects to hear from is alive but reports that its event loop is late.
func (l *loop) waitsForBusyNode(g *Group) bool {
	if !l.links.anyBusy {
		return false
	}

	busy := func(r ReplicaID) bool {
		k := l.links.find(g.node(r))
		return k.up() && k.busy
	}

	core := g.loop.core
	if leader := core.status.Leader; leader != 0 && leader != g.replica {
		return busy(leader)
	}
	return l.reachesQuorum(g) && !core.quorum(func(r ReplicaID) bool { return l.links.find(g.node(r)).up() && !busy(r) })
}
