package raftlog

import (
	"sync/atomic"
	"time"
)

// syncBounds are the upper bounds of the buckets of Stats.SyncLatency; the
// last bucket has none.
var syncBounds = [...]time.Duration{
	50 * time.Microsecond, 100 * time.Microsecond, 200 * time.Microsecond, 500 * time.Microsecond,
	time.Millisecond, 2 * time.Millisecond, 5 * time.Millisecond, 10 * time.Millisecond, 20 * time.Millisecond,
	50 * time.Millisecond, 100 * time.Millisecond, 200 * time.Millisecond, 500 * time.Millisecond, time.Second,
}

// Histogram is a distribution of durations. Counts[i] is the number in (Bounds[i-1],
// Bounds[i]], and the last count has no upper bound.
type Histogram struct {
	Bounds []time.Duration
	Counts []uint64
	Sum    time.Duration
}

// Stats holds the statistics of a Host. Fields are counters since Open, unless marked as
// gauges.
type Stats struct {
	Rounds      uint64 // journal rounds, each one write and one sync
	RoundBytes  uint64 // bytes of entries in those rounds
	RoundFrames uint64
	Rotations   uint64
	Checkpoints uint64
	SyncLatency Histogram // duration of each round, including the write
	Stalls      uint64    // times that the disk has stalled; see Host.Stalled

	Proposals       uint64 // appended to a leader's log
	ProposalsFailed uint64 // rejected, or failed with an unknown outcome
	Overloads       uint64 // rejected with ErrOverloaded; part of ProposalsFailed
	Reads           uint64 // linearizable reads that were confirmed and applied
	EntriesApplied  uint64
	ApplyBatches    uint64

	ElectionsWon   uint64 // times a local replica became leader
	LeadershipLost uint64 // times a local replica stopped being leader
	HistoryErrors  uint64 // times this node, or a follower of it, halted with a *storage.HistoryError

	FramesSent       uint64
	BytesSent        uint64
	MessagesSent     uint64
	MessagesUnsent   uint64 // dropped because the peer's node is unknown or encoding failed
	FramesReceived   uint64
	FramesMalformed  uint64
	MessagesReceived uint64
	MessagesStray    uint64 // for no open replica, or from the wrong node
	MessagesDropped  uint64 // appends dropped because of a memory or disk limit

	Groups           int   // gauge: open and not failed
	GroupsAsleep     int   // gauge: the part of Groups that is idle and sends no heartbeats
	GroupsFailed     int   // gauge
	UncommittedBytes int64 // gauge: bytes of pending proposals
	UnwrittenBytes   int64 // gauge: bytes of entries waiting for the journal
	UnappliedBytes   int64 // gauge: bytes of committed entries waiting to be applied

	// PrewrittenBytes counts the bytes of entries that were written only to their logs. The journal
	// refers to them, and RoundBytes leaves them out.
	PrewrittenBytes uint64
}

// counters holds the current values of Stats.
type counters struct {
	rounds, roundBytes, roundFrames, rotations, checkpoints atomic.Uint64
	prewrittenBytes                                         atomic.Uint64
	stalls, historyErrors                                   atomic.Uint64
	proposals, proposalsFailed, overloads                   atomic.Uint64
	reads, entriesApplied, applyBatches                     atomic.Uint64
	electionsWon, leadershipLost                            atomic.Uint64
	framesSent, bytesSent, messagesSent, messagesUnsent     atomic.Uint64
	framesReceived, framesMalformed                         atomic.Uint64
	messagesReceived, messagesStray, messagesDropped        atomic.Uint64
	syncSum                                                 atomic.Int64
	syncCounts                                              [len(syncBounds) + 1]atomic.Uint64
	groups, groupsFailed, groupsAsleep                      atomic.Int64
	stuck                                                   atomic.Int64 // part of uncommitted
	uncommitted, unwritten, unapplied                       atomic.Int64
}

func (c *counters) observeSync(d time.Duration) {
	c.syncSum.Add(int64(d))
	i := 0
	for i < len(syncBounds) && d > syncBounds[i] {
		i++
	}
	c.syncCounts[i].Add(1)
}

func (c *counters) snapshot() Stats {
	s := Stats{
		Rounds:           c.rounds.Load(),
		RoundBytes:       c.roundBytes.Load(),
		RoundFrames:      c.roundFrames.Load(),
		PrewrittenBytes:  c.prewrittenBytes.Load(),
		Rotations:        c.rotations.Load(),
		Checkpoints:      c.checkpoints.Load(),
		Stalls:           c.stalls.Load(),
		Proposals:        c.proposals.Load(),
		ProposalsFailed:  c.proposalsFailed.Load(),
		Overloads:        c.overloads.Load(),
		Reads:            c.reads.Load(),
		EntriesApplied:   c.entriesApplied.Load(),
		ApplyBatches:     c.applyBatches.Load(),
		ElectionsWon:     c.electionsWon.Load(),
		LeadershipLost:   c.leadershipLost.Load(),
		FramesSent:       c.framesSent.Load(),
		BytesSent:        c.bytesSent.Load(),
		MessagesSent:     c.messagesSent.Load(),
		MessagesUnsent:   c.messagesUnsent.Load(),
		FramesReceived:   c.framesReceived.Load(),
		FramesMalformed:  c.framesMalformed.Load(),
		MessagesReceived: c.messagesReceived.Load(),
		MessagesStray:    c.messagesStray.Load(),
		HistoryErrors:    c.historyErrors.Load(),
		MessagesDropped:  c.messagesDropped.Load(),
		Groups:           int(c.groups.Load()),
		GroupsFailed:     int(c.groupsFailed.Load()),
		GroupsAsleep:     int(c.groupsAsleep.Load()),
		UncommittedBytes: c.uncommitted.Load(),
		UnwrittenBytes:   c.unwritten.Load(),
		UnappliedBytes:   c.unapplied.Load(),
	}

	s.SyncLatency = Histogram{Bounds: append([]time.Duration(nil), syncBounds[:]...), Sum: time.Duration(c.syncSum.Load())}
	for i := range c.syncCounts {
		s.SyncLatency.Counts = append(s.SyncLatency.Counts, c.syncCounts[i].Load())
	}
	return s
}
