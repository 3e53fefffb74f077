package raftlog

import (
	"context"
	"sync"
	"sync/atomic"

	pb "go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// Host runs the raft groups of one node over one journal. Its methods are safe for concurrent
// use.
//
//	goroutine     started by         owns                     ends
//	loop          Open               all cores, the outboxes  on Close or Abort
//	shard         a busy turn        its cores, in one phase  after the loop
//	writer        Open               the round being written  after the loop
//	checkpointer  a rotation         the captured states      when the checkpoint is written
//	apply         a group with work  the batch being applied  when no group has work
//	catch-up      a lagging node     one batch of log reads   when the batch is read
//	busy pings    Config.Sleep       nothing                  on Close or Abort
type Host struct {
	cfg      Config
	stats    counters
	appliers applyQueue
	mailbox  *mailbox
	loop     *loop
	loopDone chan struct{} // closed when the loop has exited
	wg       sync.WaitGroup
	failed   atomic.Pointer[HostFailedError]
	full     atomic.Pointer[DiskFullError] // nil unless the disk is full
	admitted atomic.Int64                  // bytes of entries accepted since full was last set
	stalled  atomic.Int64                  // duration of the current stall in nanoseconds, or 0
	ticks    atomic.Int64                  // loop.ticks, for other goroutines
	opened   atomic.Uint64                 // number of groups that were assigned to a shard

	replicationStalls atomic.Pointer[[]ReplicationStall] // nil if there are none

	ending  atomic.Bool   // shutdown has begun
	stop    chan struct{} // closed to stop the loop
	ended   chan struct{} // closed when shutdown is complete
	aborted atomic.Bool

	mu struct {
		sync.RWMutex
		groups map[ReplicaID]*Group // open groups; only the loop modifies it
	}
}

// Open starts a host on a newly opened store. Each replica is dormant until OpenGroup: it does
// not participate in its group, but the journal preserves its state.
func Open(cfg Config) (*Host, error) {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return nil, err
	}

	h := &Host{
		cfg:      cfg,
		mailbox:  newMailbox(cfg.Loops),
		loopDone: make(chan struct{}),
		stop:     make(chan struct{}),
		ended:    make(chan struct{}),
	}
	h.mu.groups = map[ReplicaID]*Group{}
	h.loop = newLoop(h)

	rounds := h.loop.journal.rounds
	h.wg.Go(func() { h.write(rounds) })
	h.wg.Go(h.loop.run)
	return h, nil
}

// Failed returns a *HostFailedError if the host has failed, or nil.
func (h *Host) Failed() error {
	if err := h.failed.Load(); err != nil {
		return err
	}
	return nil
}

// Stats returns the host's counters and gauges. It is cheap.
func (h *Host) Stats() Stats { return h.stats.snapshot() }

// HandleFrame processes a frame from the Sender of another node. It takes ownership of frame
// and does not block. It drops malformed frames, and messages that are for no open replica,
// come from the wrong node for their sender, or exceed a memory or disk limit.
func (h *Host) HandleFrame(from NodeID, frame []byte) {
	h.stats.framesReceived.Add(1)

	switch {
	case isPing(frame):
		h.handlePing(from, frame)
	case isNotices(frame):
		h.handleNotices(from, frame)
	default:
		h.handleMessages(from, frame)
	}
}

// handleMessages processes a frame of raft messages. If the frame is malformed, the messages
// before the error are still delivered.
func (h *Host) handleMessages(from NodeID, frame []byte) {
	r, err := openFrame(frame)
	messages := make([]inboundMessage, 0, 32) // on the stack
	var strays []inboundNotice

	h.mu.RLock()
	for err == nil && r.more() {
		var group GroupID
		var m *pb.Message
		var size int
		if group, m, size, err = r.next(); err != nil {
			break
		}

		if g := h.addresseeLocked(from, group, m); g == nil {
			h.stats.messagesStray.Add(1)
			strays = h.stray(strays, from, group, m)
		} else if !g.admit(m, int64(size)) {
			h.stats.messagesDropped.Add(1)
		} else {
			messages = append(messages, inboundMessage{group: g, m: m, size: int64(size), node: from})
		}
	}
	h.mu.RUnlock()

	if err != nil {
		h.stats.framesMalformed.Add(1)
		h.cfg.Logger.Warn("dropped a malformed frame", zap.Stringer("from", from), zap.Error(err))
	}
	if len(messages) == 0 && len(strays) == 0 {
		return
	}

	h.stats.messagesReceived.Add(uint64(len(messages)))
	h.mailbox.post(func(in *inbox) {
		for _, m := range messages {
			part := in.of(m.group)
			part.messages = append(part.messages, m)
		}
		in.notices = append(in.notices, strays...)
	})
}

// addresseeLocked returns the open group that a message is for, or nil.
func (h *Host) addresseeLocked(from NodeID, group GroupID, m *pb.Message) *Group {
	g := h.mu.groups[ReplicaID(m.GetTo())]
	if g == nil || g.id != group {
		return nil
	}

	switch g.node(ReplicaID(m.GetFrom())) {
	case from:
	case 0:
		g.learnPeer(ReplicaID(m.GetFrom()), from)
	default:
		return nil
	}
	return g
}

// group returns the replica if it is open, or nil.
func (h *Host) group(r ReplicaID) *Group {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return h.mu.groups[r]
}

// admit counts size bytes of received entries against the limits, and reports whether they fit.
// They fit in memory whenever nothing else is waiting. Uncommitted entries stop counting once
// written, because it may take further appends to commit or truncate them.
func (g *Group) admit(m *pb.Message, size int64) bool {
	if size == 0 {
		return true
	}

	cfg := &g.host.cfg
	stats := &g.host.stats
	unapplied := g.unapplied.Load()
	mine := g.unwritten.Load() + unapplied
	all := stats.unwritten.Load()

	if !g.hasDiskSpace(m, size) {
		return false
	}
	groupFull := mine > 0 && mine+size > cfg.MaxUnwrittenBytes
	nodeFull := all > 0 && all+size > cfg.MaxUnwrittenBytesPerNode
	if groupFull || nodeFull {
		return false
	}
	// Slow state machines must not block groups that have applied everything.
	if unapplied > 0 && stats.unapplied.Load()+size > cfg.MaxUnwrittenBytesPerNode {
		return false
	}

	g.holdUnwritten(size)
	return true
}

// setUnapplied updates the counts of unapplied bytes. Only the loop calls it.
func (g *Group) setUnapplied(size int64) {
	g.host.stats.unapplied.Add(size - g.unapplied.Swap(size))
}

// holdUnwritten adds size, which may be negative, to the counts of unwritten bytes.
func (g *Group) holdUnwritten(size int64) {
	g.unwritten.Add(size)
	g.host.stats.unwritten.Add(size)
}

// call runs f in the loop and waits for it. If ctx ends first f may still run.
func (h *Host) call(ctx context.Context, f func()) error {
	ran := make(chan struct{})
	ok := h.mailbox.post(func(in *inbox) {
		in.calls = append(in.calls, func() { defer close(ran); f() })
	})
	if !ok {
		return Retry(ErrClosed)
	}
	_, err := await(ctx, h, ran)
	return err
}

// await waits until the loop sends on or closes a channel. A channel that is sent on must be
// buffered, because the caller may have given up and the loop must not block.
func await[T any](ctx context.Context, h *Host, sent <-chan T) (got T, err error) {
	select {
	case got = <-sent:
		return got, nil
	case <-ctx.Done():
		return got, UnknownCause(ctx)
	case <-h.loopDone:
	}

	// The loop may have sent the result just before it exited.
	select {
	case got = <-sent:
		return got, nil
	default:
		return got, Unknown(ErrClosed)
	}
}

// fail marks the host as failed, so that it acknowledges nothing more.
func (h *Host) fail(cause error) *HostFailedError {
	err := &HostFailedError{Cause: cause}
	if !h.failed.CompareAndSwap(nil, err) {
		return h.failed.Load()
	}
	h.cfg.Logger.Error("stopping the node: its journal cannot be written or trusted", zap.Error(cause))
	return err
}
