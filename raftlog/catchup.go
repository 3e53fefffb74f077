package raftlog

import (
	"slices"
	"sort"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

const (
	// maxBatchReads is the most followers that one batch of reads serves.
	maxBatchReads = 64
	// batchesPerWindow is how many batches of reads make up the bytes that may be in flight to a
	// lagging node. Having several lets reading, sending and the follower's sync overlap.
	batchesPerWindow = 4
	// probeAfterHeartbeats is how long sent entries may stay unacknowledged before the leader
	// probes the follower.
	probeAfterHeartbeats = 2
)

// catchUp sends entries that have left memory to the followers that need them.
// It belongs to the loop.
//
// Raft's flow control is per group, so on its own it would read and send a full window for every
// group at once when a node returns. Instead the raft storage reports that such entries are
// unavailable, and the follower joins a queue for its node. One goroutine per node reads for the
// head of the queue while the bytes in flight to that node are within its share of
// Config.MaxCatchUpBytes.
type catchUp struct {
	loop  *loop
	peers []*catchUpPeer
	pacer pacer
}

// catchUpPeer is a node with lagging followers.
type catchUpPeer struct {
	node      NodeID
	followers int
	queue     []*follower // waiting for a read, served round-robin
	reading   bool        // a batch is being read
	inflight  int         // unacknowledged bytes sent to its followers
}

// follower is a lagging replica of a group that this node leads.
type follower struct {
	group     *Group
	replica   ReplicaID
	peer      *catchUpPeer
	flights   []flight
	queued    bool // in peer.queue or in the batch being read
	urgent    bool // it is served first and not paced
	diverged  bool // it rejected the last entries sent
	notBefore int  // tick before which nothing is read for it
	window    int  // limit on the bytes in flight after appends to it were lost; 0 if none were
}

// flight is the range of entries (prev, last], sent and not yet acknowledged. An
// empty flight is a probe.
//
// A flight does not time out while the follower responds: on a slow link that
// would fill the transport's queue. A probe sent behind it reveals a loss.
type flight struct {
	prev, last Index
	lastTerm   Term
	bytes      int
	sent       int // tick of the flight or of its last probe
}

// catchUpStep is what a lagging follower is sent next.
type catchUpStep uint8

const (
	stepWait    catchUpStep = iota
	stepProbe               // an empty append: earlier appends may have been lost
	stepMessage             // one message: the end of its log is not confirmed
	stepStream              // as much as the window allows
)

func nextCatchUpStep(pr tracker.Progress, flights []flight) catchUpStep {
	replicating := pr.State == tracker.StateReplicate
	switch {
	case !pr.RecentActive || pr.IsPaused():
		return stepWait
	case len(flights) > 0:
		if f := flights[len(flights)-1]; replicating && f.bytes > 0 && f.last+1 == Index(pr.Next) {
			return stepStream
		}
		return stepWait
	case !replicating:
		return stepMessage
	case pr.Match+1 < pr.Next:
		return stepProbe
	}
	return stepStream
}

// nextRead returns the read that f needs now, if any, of about share bytes.
func (f *follower) nextRead(l *loop, share int) (logRead, bool) {
	core := f.group.loop.core
	pr, ok := core.followerProgress(f.replica)
	if !ok || !f.group.loop.open(l) || !core.tail.evicted(Index(pr.Next)) {
		return logRead{}, false
	}
	if l.ticks < f.notBefore || l.holdsBack(f.group, f.replica, Index(pr.Next)-1) {
		return logRead{}, false
	}

	r := logRead{log: f.group.log, lo: Index(pr.Next), hi: core.tail.prev + 1}
	switch nextCatchUpStep(pr, f.flights) {
	case stepProbe:
		return r, true
	case stepMessage:
		r.maxBytes = core.opts.MaxMessageBytes
		r.findRun = f.diverged
	case stepStream:
		room := core.opts.MaxInflightBytes
		if f.window > 0 {
			room = min(room, f.window)
		}
		for _, fl := range f.flights {
			room -= fl.bytes
		}
		r.maxBytes = min(room, max(share, core.opts.MaxMessageBytes))
	}
	return r, r.maxBytes > 0
}

// urgentQueued returns the number of urgent followers, which head the queue.
func (p *catchUpPeer) urgentQueued() int {
	return sort.Search(len(p.queue), func(i int) bool { return !p.queue[i].urgent })
}

// release stops counting as in flight the ranges of entries for which done returns true.
func (f *follower) release(done func(flight) bool) {
	f.flights = slices.DeleteFunc(f.flights, func(fl flight) bool {
		if !done(fl) {
			return false
		}
		f.peer.inflight -= fl.bytes
		return true
	})
}

func (g *groupLoop) follower(r ReplicaID) *follower {
	for _, f := range g.lagging {
		if f.replica == r {
			return f
		}
	}
	return nil
}

func (c *catchUp) peer(node NodeID) *catchUpPeer {
	for _, p := range c.peers {
		if p.node == node {
			return p
		}
	}
	c.peers = append(c.peers, &catchUpPeer{node: node})
	return c.peers[len(c.peers)-1]
}

// afterEffects calls update for a group whose effects were just carried out, if it may have
// lagging followers.
func (c *catchUp) afterEffects(g *Group) {
	if !g.loop.core.tail.missed && len(g.loop.lagging) == 0 {
		return
	}
	c.loop.exclusively(g, func() {
		c.update(g)
		if g.loop.core.HasEffects() {
			c.loop.mark(g)
		}
	})
}

// update finds the lagging followers of g, queues those that need a read, and
// forgets those that have caught up or gone silent.
func (c *catchUp) update(g *Group) {
	if core := g.loop.core; core.tail.missed {
		core.tail.missed = false
		core.visitFollowers(func(r ReplicaID, pr tracker.Progress) {
			if core.tail.evicted(Index(pr.Next)) && g.loop.follower(r) == nil && g.node(r) != 0 {
				p := c.peer(g.node(r))
				p.followers++
				g.loop.lagging = append(g.loop.lagging, &follower{group: g, replica: r, peer: p, notBefore: c.firstRead(g, p.node)})
			}
		})
	}

	if len(g.loop.lagging) > 0 {
		g.loop.lagging = slices.DeleteFunc(g.loop.lagging, c.updateFollower)
	}
}

// firstRead returns the tick before which nothing is read for a new follower on node. A node that
// has just returned gets the time for a ping, which says whether it has space.
func (c *catchUp) firstRead(g *Group, node NodeID) int {
	l := c.loop
	if !l.links.enabled || g.id == MetadataGroup || l.links.find(node).up() {
		return 0
	}
	return l.ticks + l.h.cfg.HeartbeatTicks + 1
}

// updateFollower updates the catch-up state of f and reports whether to stop tracking it.
func (c *catchUp) updateFollower(f *follower) bool {
	l := c.loop
	p := f.peer
	core := f.group.loop.core
	pr, ok := core.followerProgress(f.replica)
	ok = ok && f.group.loop.open(l)

	f.release(func(fl flight) bool {
		acked := ok && fl.last <= Index(pr.Match)
		if acked && f.window > 0 {
			f.window = min(f.window+fl.bytes/2, core.opts.MaxInflightBytes)
		}
		return acked || !ok
	})

	for i := range f.flights {
		if fl := &f.flights[i]; l.ticks-fl.sent >= probeAfterHeartbeats*core.opts.HeartbeatTicks {
			fl.sent = l.ticks
			core.sendProbe(f.replica, fl.last, fl.lastTerm)
		}
	}

	if f.queued {
		return false
	}
	if !ok || (len(f.flights) == 0 && !core.tail.evicted(Index(pr.Next))) {
		p.followers--
		return true
	}

	_, f.queued = f.nextRead(l, 0)
	if f.queued {
		at := len(p.queue)
		// These groups come first: a node is not ready without the metadata, and a group without
		// a quorum takes no writes.
		f.urgent = f.group.id == MetadataGroup || core.quorumLags()
		if f.urgent {
			at = p.urgentQueued()
		}
		p.queue = slices.Insert(p.queue, at, f)
	}
	return false
}

// observe stops counting the in-flight entries that m rejects.
func (c *catchUp) observe(g *Group, m *pb.Message) {
	if m.GetType() != pb.MsgAppResp || !m.GetReject() {
		return
	}

	f := g.loop.follower(ReplicaID(m.GetFrom()))
	index := Index(m.GetIndex())
	if f == nil {
		return
	}

	c.loop.exclusively(g, func() {
		f.release(func(fl flight) bool {
			// A rejection at prev is the response to the entries themselves. A rejection at last is
			// the response to a message sent after them, so the follower did not store them.
			f.diverged = f.diverged || (fl.bytes > 0 && index == fl.prev)
			if fl.bytes > 0 && index == fl.last {
				f.window = g.loop.core.opts.MaxMessageBytes
			}
			return index == fl.prev || index == fl.last
		})
	})
}

// noteWrite records new entries written to the journal, which determine the rate limit of
// catch-up.
func (c *catchUp) noteWrite(g *Group, a *Append) {
	if len(c.peers) > 0 && len(a.Frame.Entries) > 0 && g.id != MetadataGroup {
		c.pacer.wrote(time.Now(), int(frameSize(a.Frame.Entries)))
	}
}

// schedule starts a batch of reads for each node whose limit on bytes in flight allows one.
func (c *catchUp) schedule() {
	if len(c.peers) == 0 {
		return
	}

	cfg := &c.loop.h.cfg
	now := time.Now()
	window := int(cfg.MaxCatchUpBytes) / max(2, len(c.peers))
	allowance := c.pacer.allowance(now, window)

	// While catch-up is paced, its batches are small, so that they make no bursts.
	limit := max(allowance/batchesPerWindow, c.pacer.credit, int(cfg.MaxMessageBytes)/2)
	limit = min(limit, window/batchesPerWindow)

	for _, p := range c.peers {
		if p.reading || len(p.queue) == 0 || p.inflight+limit > window {
			continue
		}
		if !now.Before(c.pacer.next) || p.inflight < allowance || p.queue[0].urgent {
			c.startBatch(p, limit, now)
		}
	}

	c.peers = slices.DeleteFunc(c.peers, func(p *catchUpPeer) bool { return p.followers == 0 })
}

// startBatch reads about limit bytes for the followers at the head of p's queue, outside the loop.
func (c *catchUp) startBatch(p *catchUpPeer, limit int, now time.Time) {
	var followers []*follower
	var reads []logRead
	share := limit / min(len(p.queue), maxBatchReads)
	for len(p.queue) > 0 && len(reads) < maxBatchReads {
		f := p.queue[0]
		p.queue[0] = nil
		p.queue = p.queue[1:]

		r, ok := f.nextRead(c.loop, share)
		if !ok {
			f.queued = false
			c.update(f.group)
			continue
		}

		// Pin the entries in memory. Under load more would be evicted during every read, and
		// the follower would never reach those in memory.
		f.group.loop.core.tail.pinned += share * batchesPerWindow
		followers = append(followers, f)
		reads = append(reads, r)
	}
	if len(reads) == 0 {
		return
	}

	p.reading = true
	h := c.loop.h
	h.wg.Go(func() {
		done := readBatch(reads, limit)
		h.mailbox.post(func(in *inbox) {
			in.calls = append(in.calls, func() {
				c.pace(now, followers, done)
				c.finishBatch(p, followers, done, share*batchesPerWindow)
			})
		})
	})
}

// pace delays the next batch according to the size of this one.
func (c *catchUp) pace(started time.Time, followers []*follower, done []logRead) {
	for i := range done {
		if !followers[i].urgent {
			c.pacer.sent(started, entriesSize(done[i].slice.entries))
		}
	}

	h := c.loop.h
	if wait := time.Until(c.pacer.next); wait > 0 && wait < h.cfg.Tick {
		time.AfterFunc(wait, h.mailbox.wake)
	}
}

// finishBatch sends what was read. Followers that were not served keep their place.
func (c *catchUp) finishBatch(p *catchUpPeer, followers []*follower, done []logRead, pinned int) {
	p.reading = false
	p.queue = slices.Insert(p.queue, p.urgentQueued(), followers[len(done):]...)
	for _, f := range followers {
		f.group.loop.core.tail.pinned -= pinned
	}

	for i, f := range followers[:len(done)] {
		f.queued = false
		if f.group.loop.open(c.loop) {
			c.send(f, &done[i])
			c.loop.touch(f.group)
		}
		c.update(f.group)
	}
}

// send sends the result of a read to f and counts it as in flight.
func (c *catchUp) send(f *follower, r *logRead) {
	core := f.group.loop.core
	s := &r.slice
	now := c.loop.ticks
	if _, ok := core.followerProgress(f.replica); !ok {
		return
	}

	if r.err != nil {
		core.tail.failed(r.lo, r.err)
		f.notBefore = now + core.opts.HeartbeatTicks
		return
	}

	n := 0
	if r.maxBytes == 0 {
		core.sendProbe(f.replica, s.prev, s.prevTerm)
	} else if n = core.sendSlice(f.replica, s); n == 0 {
		f.notBefore = now + 1
		return
	}

	if r.findRun {
		core.tail.run = r.run
		f.diverged = false
	}

	fl := flight{prev: s.prev, last: s.prev + Index(n), bytes: entriesSize(s.entries[:n]), sent: now}
	fl.lastTerm, _ = s.term(fl.last)
	f.flights = append(f.flights, fl)
	f.peer.inflight += fl.bytes
}
