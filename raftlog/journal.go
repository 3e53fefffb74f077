package raftlog

import (
	"time"

	"github.com/stelelog/stele/storage"
)

// journalQueue batches frames into rounds, each one write and one sync of the journal. The
// writer has at most one round, and frames that arrive meanwhile form the next.
type journalQueue struct {
	rounds       chan *round   // to the writer
	writing      bool          // the writer has a round
	writingTicks int           // ticks since the writer got it
	backlog      time.Duration // the disk's longest since no write was late; see filewatch.Watch.Backlog
	filling      *round
	number       uint64 // number of the round being filled, from 1
	spare        *round

	// A rotation to a new journal file is due when CutJournal requested one (cut) or the file is
	// full, but never while a checkpoint is in progress. A full file must also have grown by as
	// much as the last rotation carried over, because the unapplied entries of a group that has
	// stopped applying can alone exceed the file size.
	full          bool
	cut           bool
	checkpointing bool
	carried       int64
	grown         int64

	// Recovery knows that a round was synced only if another follows it, so an idle journal
	// writes one more. That round also takes any queued commit indexes.
	idleTicks int
	unproven  bool
}

// markAfterTicks is the number of idle ticks after which the journal gets one more write, which
// proves to crash recovery that the previous write was synced.
const markAfterTicks = 4

// round is one write and one sync of the journal.
type round struct {
	frames  []storage.Frame
	acks    []ack
	shards  uint64        // bit i is set if shard i has acks
	waiters []func(error) // called on the loop when the round is durable or has failed
	bytes   int64         // of entries
	urgent  bool          // a message or a caller waits for it

	// If rotate is set, the round starts a new journal file with the given replica states.
	rotate     bool
	states     []storage.ReplicaState
	generation uint64

	err  error
	full bool
	took time.Duration
}

// ack describes the Appends of one group in one journal write.
type ack struct {
	group *Group
	seq   Seq
	bytes int64
}

func newJournalQueue() journalQueue {
	return journalQueue{rounds: make(chan *round, 1), filling: new(round), number: 1, spare: new(round)}
}

// add adds an Append to the next round. Rounds are atomic, so a frame without entries is merged
// with the adjacent frame of the same group.
func (q *journalQueue) add(g *Group, a *Append) {
	r := q.filling
	at := &g.loop
	size := dataSize(a.Frame.Entries)
	r.bytes += size
	r.urgent = r.urgent || a.Sync
	g.holdUnwritten(size)

	if at.round != q.number {
		at.round = q.number
		at.frame = len(r.frames)
		at.ack = len(r.acks)
		r.shards |= 1 << g.shard.index
		r.frames = append(r.frames, a.Frame)
		r.acks = append(r.acks, ack{group: g, seq: a.Seq, bytes: size})
		return
	}

	// The group already has a frame in this round.
	r.acks[at.ack].seq = a.Seq
	r.acks[at.ack].bytes += size
	switch last := &r.frames[at.frame]; {
	case len(a.Frame.Entries) == 0:
		last.Hard = a.Frame.Hard
	case len(last.Entries) == 0:
		*last = a.Frame
	default:
		at.frame = len(r.frames)
		r.frames = append(r.frames, a.Frame)
	}
}

func dataSize(entries []storage.Entry) (size int64) {
	for i := range entries {
		size += int64(len(entries[i].Data))
	}
	return size
}

// afterAll calls f on the loop when all frames added so far are durable or have failed. If the
// host has already failed, it calls f at once.
func (l *loop) afterAll(f func(error)) {
	if err := l.h.Failed(); err != nil {
		f(err)
		return
	}
	q := &l.journal
	q.filling.urgent = true
	q.filling.waiters = append(q.filling.waiters, f)
}

// startRound passes the next batch of frames to the journal writer, if the writer is idle and
// the batch needs a sync.
func (l *loop) startRound() {
	q := &l.journal
	r := q.filling
	if q.writing || l.h.failed.Load() != nil {
		return
	}

	mark := q.idleTicks >= markAfterTicks && (q.unproven || len(r.frames) > 0)
	if !r.urgent && !mark {
		return
	}

	rotationDue := q.cut || (q.full && q.grown >= q.carried)
	if rotationDue && !q.checkpointing {
		q.cut = false
		r.rotate = true
		r.states = l.capture()
		r.raiseCommits()
	}

	q.unproven = r.urgent || r.rotate
	q.idleTicks = 0
	q.writing = true
	q.filling = q.spare
	q.spare = nil
	q.number++
	q.rounds <- r
}

// Approximate journal space of a frame header and of the smallest journal write, in bytes.
const (
	frameOverhead = 64
	roundAtLeast  = 4 << 10
)

func frameSize(entries []storage.Entry) int64 {
	size := int64(frameOverhead)
	for i := range entries {
		size += int64(len(entries[i].Data) + entryOverhead)
	}
	return size
}

// size estimates the journal space of the round, in bytes.
func (r *round) size() int64 {
	size := int64(0)
	for i := range r.frames {
		size += frameSize(r.frames[i].Entries)
	}
	return max(size, roundAtLeast)
}

// carrySize estimates the bytes that the replica states take at the start of a new journal file.
func carrySize(states []storage.ReplicaState) int64 {
	size := int64(0)
	for i := range states {
		size += frameSize(states[i].Tail)
	}
	return size
}

// capture returns the durable state of all replicas, open or not.
func (l *loop) capture() []storage.ReplicaState {
	states := make([]storage.ReplicaState, 0, len(l.groups)+len(l.parked)+len(l.dormant))
	for _, g := range l.groups {
		states = append(states, g.loop.state())
	}
	for _, g := range l.parked {
		states = append(states, g.loop.state())
	}
	for _, st := range l.dormant {
		states = append(states, st)
	}
	return states
}

// raiseCommits raises the commit index of each frame to that of its replica's captured state.
// The frame may be older than the capture, and a commit index must never decrease in the
// journal.
func (r *round) raiseCommits() {
	commits := make(map[ReplicaID]Index, len(r.states))
	for i := range r.states {
		commits[r.states[i].Replica] = r.states[i].Hard.Commit
	}
	for i := range r.frames {
		if f := &r.frames[i]; f.Kind == storage.FrameAppend {
			f.Hard.Commit = max(f.Hard.Commit, commits[f.Replica])
		}
	}
}

// state returns the durable state of the replica.
func (g *groupLoop) state() storage.ReplicaState {
	if g.frozen != nil {
		return *g.frozen
	}
	return g.core.State()
}

func (g *groupLoop) stateWithoutTail() storage.ReplicaState {
	if g.frozen == nil {
		return g.core.stateWithoutTail()
	}
	st := *g.frozen
	st.Tail = nil
	return st
}

// write is the writer goroutine: it writes the rounds, one at a time.
func (h *Host) write(rounds <-chan *round) {
	store := h.cfg.Store
	endSynced := time.Now()
	for r := range rounds {
		start := time.Now()
		if r.rotate {
			r.generation, r.err = store.Rotate(r.states, r.frames)
		} else {
			r.err = store.WriteRound(r.frames)
		}
		r.took = time.Since(start)
		r.full = r.err == nil && store.NeedsRotation()

		// The loop reuses the round once it is posted, so r must not be read after that.
		idle := !r.urgent
		h.mailbox.post(func(in *inbox) { in.round = r })

		if idle || start.Sub(endSynced).Abs() >= syncEndEvery {
			store.SyncEnd()
			endSynced = time.Now()
		}
	}
}

// syncEndEvery is how often a busy journal syncs the record of its end.
const syncEndEvery = time.Second

// roundWritten begins to process a finished journal write, and reports whether its frames may be
// acknowledged. acknowledge and roundDone follow.
func (l *loop) roundWritten(r *round) bool {
	l.journal.writing = false
	l.noteRoundDone()

	for i := range r.acks {
		a := &r.acks[i]
		a.group.holdUnwritten(-a.bytes)
		a.bytes = 0
	}

	if r.err != nil {
		l.failHost(r.err)
	}
	return l.h.Failed() == nil
}

// acknowledge reports a durable round to the groups of a shard.
func (l *loop) acknowledge(r *round, s *shard) {
	for _, a := range r.acks {
		if a.group.shard == s {
			l.durable(a, r.frames)
		}
	}
}

// roundDone notifies the waiters of a finished journal write.
func (l *loop) roundDone(r *round) {
	q := &l.journal
	if err := l.h.Failed(); err != nil {
		// After any host failure, even a successful round is not acknowledged.
		r.end(err)
		return
	}

	l.countRound(r)
	r.end(nil)

	q.full = r.full
	q.grown += r.size()
	if r.rotate {
		q.checkpointing = true
		q.carried = carrySize(r.states)
		q.grown = 0
		generation := r.generation
		states := r.states
		l.h.wg.Go(func() { l.h.checkpoint(generation, states) })
	}

	clear(r.frames)
	clear(r.acks)
	*r = round{frames: r.frames[:0], acks: r.acks[:0], waiters: r.waiters[:0]}
	q.spare = r
}

// durable reports to a core that its Appends are durable.
func (l *loop) durable(a ack, frames []storage.Frame) {
	lg := &a.group.loop
	lg.core.Appended(a.seq)
	if lg.core.Failed() == nil {
		if lg.open(l) {
			l.mark(a.group)
		}
		return
	}

	// A failed core stops tracking its durable state, possibly partway through this round.
	// Track it here, so that a rotation loses nothing.
	lg.freeze()
	for i := range frames {
		applyFrame(lg.frozen, &frames[i])
	}
}

// freeze saves the durable state of a failed core, so that frames still being written can be
// applied to it.
func (g *groupLoop) freeze() {
	if g.frozen == nil {
		st := g.core.State()
		g.frozen = &st
	}
}

// end calls the waiters.
func (r *round) end(err error) {
	for i, f := range r.waiters {
		r.waiters[i] = nil
		f(err)
	}
	r.waiters = r.waiters[:0]
}

func (l *loop) countRound(r *round) {
	s := &l.h.stats
	s.rounds.Add(1)
	s.roundFrames.Add(uint64(len(r.frames)))

	var referenced int64
	for i := range r.frames {
		referenced += r.frames[i].Referenced()
	}
	s.roundBytes.Add(uint64(int64(r.bytes) - referenced))
	s.prewrittenBytes.Add(uint64(referenced))

	if r.rotate {
		s.rotations.Add(1)
	}
	s.observeSync(r.took)
}

// applyFrame applies a durable frame to the saved state of a failed replica. Applying frames
// again, in order, has no effect.
func applyFrame(st *storage.ReplicaState, f *storage.Frame) {
	if f.Replica != st.Replica || f.Kind != storage.FrameAppend {
		return
	}

	st.Hard = f.Hard
	st.Hard.Commit = max(st.Hard.Commit, st.Log.LastIndex)
	if len(f.Entries) > 0 {
		keep := int(f.Entries[0].Index - st.Log.LastIndex - 1)
		st.Tail = append(st.Tail[:keep:keep], f.Entries...)
	}
}
