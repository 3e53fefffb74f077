package raftlog

import (
	"slices"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
)

// links is the loop's view of which other hosts are alive.
type links struct {
	enabled bool // Config.Sleep has returned true
	process uint64
	all     []*link
	anyBusy bool // as of this tick
	anyFull bool // as of this tick

	late      clock.Timer // fires if the loop misses a round of pings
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

// checkLinks runs at the start of a tick and detects silent nodes.
func (l *loop) checkLinks() {
	ks, cfg := &l.links, &l.h.cfg
	if !ks.enabled {
		if cfg.Sleep == nil || !cfg.Sleep() {
			return
		}
		ks.enabled, ks.process = true, cfg.Rand()
		ks.late = cfg.Clock.NewTimer(l.lateAfter())
		l.h.wg.Go(l.pingWhileBusy)
	}
	for node := range l.out.peers {
		l.link(node)
	}
	ks.anyBusy, ks.anyFull = false, false
	for _, k := range ks.all {
		if events := k.expire(l.ticks, cfg.ElectionTicks); events != 0 {
			l.ping(k)
			l.linkChanged(k, events)
		}
		ks.anyBusy = ks.anyBusy || k.up() && k.busy
		ks.anyFull = ks.anyFull || k.up() && k.full
	}
	ks.all = slices.DeleteFunc(ks.all, func(k *link) bool {
		return k.remote == 0 && k.sleepers == 0 && l.out.peers[k.node] == nil
	})
}

// sendPings runs at the end of a tick. It sends waiting records, and pings every
// node once per heartbeat interval.
func (l *loop) sendPings() {
	ks := &l.links
	due := ks.enabled && l.ticks%l.h.cfg.HeartbeatTicks == 0
	for _, k := range ks.all {
		if due || k.hasUnsent() {
			l.ping(k)
		}
	}
	if !due {
		return
	}
	round := make([]addressedPing, 0, len(ks.all))
	for _, k := range ks.all {
		if k.up() {
			round = append(round, addressedPing{k.node, l.nextPing(k, 0)})
		}
	}
	ks.lastRound.Store(&round)
	ks.late.Reset(l.lateAfter())
}

func (l *loop) ping(k *link) {
	limit := l.h.cfg.MaxFrameBytes/maxSleepRecordBytes - 1
	for more := true; more; more = k.hasUnsent() {
		l.out.send(k.node, ClassControl, l.nextPing(k, limit).encode())
	}
}

// nextPing is link.nextPing with the state of this host.
func (l *loop) nextPing(k *link, limit int) ping {
	p := k.nextPing(l.links.process, limit)
	p.full = l.h.refusesAppends()
	return p
}

func (l *loop) lateAfter() time.Duration {
	return time.Duration(l.h.cfg.HeartbeatTicks+1) * l.h.cfg.Tick
}

// pingWhileBusy runs in its own goroutine and repeats the last pings while the loop
// is late. Otherwise one long turn would cost the node all its leaderships. It gives
// up after StallTimeout, so that a stuck loop is treated as a crash.
func (l *loop) pingWhileBusy() {
	ks, h := &l.links, l.h
	defer ks.late.Stop()
	var last *[]addressedPing
	var late time.Duration
	for {
		select {
		case <-h.stop:
			return
		case <-ks.late.C():
		}
		if round := ks.lastRound.Load(); round != last {
			last, late = round, 0
		}
		if late += l.lateAfter(); last == nil || late > h.cfg.StallTimeout || h.Failed() != nil {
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
	h.mailbox.post(func(in *inbox) { in.calls = append(in.calls, func() { h.loop.receivePing(from, p) }) })
}

func (l *loop) receivePing(from NodeID, p ping) {
	if !l.links.enabled || l.h.Failed() != nil {
		return
	}
	k := l.link(from)
	remote := k.remote
	events, records := k.receive(p, l.ticks)
	if events != 0 || k.remote != remote {
		l.ping(k)
	}
	if events != 0 {
		l.linkChanged(k, events)
	}
	for _, r := range records {
		l.receiveSleepRecord(k, r)
	}
}

// reachesQuorum reports whether the links to a quorum of g are up.
func (l *loop) reachesQuorum(g *Group) bool {
	return g.loop.core.quorum(func(r ReplicaID) bool { return l.links.find(g.node(r)).up() })
}

// waitsForBusyNode reports whether g's election timer should pause because a node
// that it expects to hear from is alive but late.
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
