package archiving

import (
	"context"
	"errors"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A member that stops has a point written. The writes that follow it are left to the next point, but there is
// none if all live members stop. Each then waits until the others have finished their work, freezes itself, and has
// a final point written.

const (
	// stagePoll is how often a closing member asks whether the others have finished their work.
	stagePoll = 100 * time.Millisecond
	// signalSpread is how far apart the signals may be that stop the members together.
	signalSpread = time.Second
	// maxMissedPolls is how many polls in a row may time out before a member counts as dead. They take four seconds.
	maxMissedPolls = 7
)

var (
	errUnfinished = errors.New("archive: all members are stopping, but some have not finished their work")
	errMinority   = errors.New("archive: this stop leaves no majority, and some members have not been told to stop")
)

// A stage says how far a member has stopped. The values up to overdue are on the wire.
type stage uint8

const (
	staying  stage = iota
	stopping       // it was told to stop, and may still have writes of its own to finish
	closing        // it has finished them
	overdue        // it has not finished them in the time that its own settings allow
	stopped        // it has announced its stop, and does not respond
	late           // its polls time out, but it may only be paused, and no other member has given it up
	silent         // it does not respond for another reason
)

func (s stage) runs() bool { return s <= overdue }

// stages holds the stage of every member.
type stages map[storage.NodeID]stage

func (all stages) count(s stage) (n int) {
	for _, other := range all {
		if other == s {
			n++
		}
	}
	return n
}

// unfinished counts the members that were told to stop, and still have work.
func (all stages) unfinished() int { return all.count(stopping) + all.count(overdue) }

// mustWait reports whether a closing member cannot decide on a final point yet. early says that the signals for
// the others may still arrive.
func (all stages) mustWait(early bool) bool {
	if all.count(staying) == 0 {
		// To leave now would take the majority from a member that may still have writes to finish.
		return all.count(stopping)+all.count(late) > 0
	}

	// A member that stops alone is expected back, so it waits for no further signals.
	othersStop := all.count(stopping)+all.count(closing)+all.count(stopped) > 1
	return early && othersStop
}

// AnnounceStop lets the other members know that this one was told to stop. Only a restart takes that back.
// If they all stop too, they wait for this member's work until limit after its first call.
func (m *Member) AnnounceStop(limit time.Duration) {
	if m.stage.CompareAndSwap(uint32(staying), uint32(stopping)) {
		time.AfterFunc(limit, func() { m.stage.CompareAndSwap(uint32(stopping), uint32(overdue)) })
	}
}

// Point has a point written that includes the records which this node has accepted. It takes at most step for
// the point, and a quarter of that for those records. It does nothing once LastPoint has been called.
func (m *Member) Point(ctx context.Context, step time.Duration) error {
	if m.stopped.Load() != nil {
		return nil
	}
	return m.flushedPoint(ctx, step)
}

func (m *Member) flushedPoint(ctx context.Context, step time.Duration) error {
	// Accepted records are in no partition yet. They may still be delivered after an error, so CheckStop decides.
	_ = within(ctx, step/4, func(ctx context.Context) error { return m.Flush(ctx, m.Env.Node) })
	return within(ctx, step, m.AwaitPoint)
}

func within(ctx context.Context, limit time.Duration, f func(context.Context) error) error {
	ctx, cancel := clock.CancelAfter(ctx, limit)
	defer cancel()
	return f(ctx)
}

// LastPoint has a point written before the node closes, which it then must. Its jobs must have been returned. If no
// majority stays, the members acknowledge no write that the point lacks. An error says why the archive may lack writes
// for now, and CheckStop whether that matters. Later calls only wait for the first, and return nil.
//
// Each of its two points gets at most step. Between them, it waits for each other member within the limit of that
// member's AnnounceStop. hasStopped reports whether a member that does not respond has announced its stop.
func (m *Member) LastPoint(ctx context.Context, step time.Duration, hasStopped func(storage.NodeID) bool) error {
	// This result stands if another caller closes the node meanwhile.
	if !m.stopped.CompareAndSwap(nil, &stopResult{err: errInterrupted, last: true}) {
		for !m.stopEnded.Load() && clock.Sleep(ctx, stagePoll, nil) == nil {
		}
		return nil
	}
	defer m.stopEnded.Store(true)

	var result stopResult
	if m.HasWriter() {
		result = m.stopWithPoints(ctx, step, hasStopped)
	} else {
		result = m.stopWithoutPoints(ctx, hasStopped)
	}
	m.stopped.Store(&result)

	// The others may stop next, and their last points cannot wait until this node's claim lapses.
	if w := m.Writer(); w != nil && !result.last {
		w.Resign(ctx)
	}
	return result.err
}

// stopWithoutPoints is LastPoint for a node whose Archiver was closed, and has then had its last point written.
func (m *Member) stopWithoutPoints(ctx context.Context, hasStopped func(storage.NodeID) bool) stopResult {
	if s, err := m.State(); err == nil && !s.On() {
		return stopResult{}
	}

	// Of the members that stop at once, the last to set its stage sees that no majority stays.
	m.stage.Store(uint32(closing))
	all := m.askStages(ctx, hasStopped, map[storage.NodeID]int{})
	return stopResult{err: errNoArchiver, last: !all.majorityStays(m.voters())}
}

func (m *Member) stopWithPoints(ctx context.Context, step time.Duration, hasStopped func(storage.NodeID) bool) stopResult {
	m.AnnounceStop(3 * step) // for the flush and the first point
	began := time.Now()

	// This point also leaves little for a final one to copy while writes wait.
	err := m.flushedPoint(ctx, step)
	if ctx.Err() != nil {
		return stopResult{err: errors.Join(err, errInterrupted), last: true}
	}

	m.stage.Store(uint32(closing))
	missed := map[storage.NodeID]int{}
	var all stages
	seenStaying := false
	for {
		// A member that resumes after a pause can respond before it handles its signal, so it is asked twice.
		seenStaying = seenStaying || all.count(staying) > 0
		all = m.askStages(ctx, hasStopped, missed)
		if !all.mustWait(!seenStaying || time.Since(began) < signalSpread) || clock.Sleep(ctx, stagePoll, nil) != nil {
			break
		}
	}

	voters := m.voters()
	if all.majorityStays(voters) { // later points will have the remaining writes
		return stopResult{err: err}
	}

	hasMajority := all.hasMajority(voters)

	// A later point also fails if the others have just left. It then matters only if records are unarchived.
	failed := err != nil && hasMajority

	othersStay := all.count(staying) > 0

	switch {
	case othersStay && (err != nil || !hasMajority): // their writes would wait for a point that fails too
		return stopResult{err: errors.Join(err, errMinority), last: true, failed: failed}
	case !othersStay && all.unfinished() > 0: // a freeze would refuse the results of their jobs
		return stopResult{err: errors.Join(err, errUnfinished), last: true, failed: failed}
	case err != nil && !hasMajority: // a second point would fail too
		return stopResult{err: err, last: true}
	}

	err = within(ctx, step, func(ctx context.Context) error { return m.finalPoint(ctx, all, hasStopped) })
	return stopResult{err: err, last: true, failed: failed && err != nil, othersStay: othersStay}
}

// askStages asks all members for their stages. It counts in missed the polls in a row that each has left unanswered.
func (m *Member) askStages(ctx context.Context, hasStopped func(storage.NodeID) bool, missed map[storage.NodeID]int) stages {
	requests := map[storage.NodeID][]byte{}
	for _, member := range m.Env.Meta.Members() {
		requests[member.Node] = newRequest(opStage)
	}
	responses, errs := m.callEach(ctx, callAllTimeout, requests)

	all := stages{}
	for node := range requests {
		missed[node]++
		switch err := errs[node]; {
		case err == nil:
			all[node] = decodeStage(responses[node])
			missed[node] = 0
		case raftlog.OutcomeOf(err) == raftlog.OutcomeRefused: // an older release
			all[node] = staying
		case hasStopped(node):
			all[node] = stopped
		case errors.Is(err, context.DeadlineExceeded) && missed[node] < maxMissedPolls && !m.awaited.Load():
			// A paused member may return. But once another member has given it up, this member must stop waiting
			// too, or it would acknowledge writes that the other's final point lacks.
			all[node] = late
		default:
			all[node] = silent
		}
	}
	return all
}
