package disposal

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/raftlog"
)

// handOverPoll is how often a stopping disposable node looks at its progress.
const handOverPoll = time.Second

// emptyPoll replaces handOverPoll on a node that holds nothing.
const emptyPoll = 100 * time.Millisecond

// emptyLimit is how long a node that holds nothing waits for its removal, which normally takes a few round
// trips. Until then, the leader may still be giving it a vote.
const emptyLimit = 15 * time.Second

// HandOver follows the departure of a disposable member that is stopping.
type HandOver struct {
	Name     string
	Problems *problem.List
	Logger   *zap.Logger

	Changed func() <-chan struct{} // returns a channel that is closed when Ended or Removed may have changed
	Ended   func() error           // returns nil unless the node is closed, removed or failed
	Removed func() bool
	Empty   func() bool   // see Agent.Empty
	Spared  func() bool   // it is empty, and Agent.Spared holds
	Leaving func() bool   // the cluster will remove the node without its help
	Unready func() string // says why the node is not ready, as without a quorum, or returns ""
	// Depart requests the departure, and may be repeated. It describes how far the decommission is, or
	// why it has not begun.
	Depart func() (state string, begun bool)
}

// Wait returns nil once the node has been removed, or if it holds nothing, the cluster can spare it and waiting
// would not help. If ctx or the node ends first, the error says what is left and has the outcome Unknown.
func (h HandOver) Wait(ctx context.Context) error {
	waiting := h.Problems.Track(problem.StopWaiting)
	defer waiting.End()
	began := time.Now()
	warnAt := began.Add(problem.StopWaiting.After)

	for {
		changed := h.Changed()
		ended := errors.Join(h.Ended(), ctx.Err()) // read first, because a removal also ends the node
		if h.Removed() {
			return nil
		}

		empty := h.Empty()
		unready := h.Unready()
		spared := h.Spared()
		if spared && (h.Leaving() || ended != nil || unready != "" || time.Since(began) >= emptyLimit) {
			return nil
		}

		state, begun := h.Depart()
		if empty && !spared {
			state += "; it may have been given a vote that the metadata's quorum needs"
		}
		if unready != "" && ended == nil {
			state += "; it is not ready (" + unready + "): remove that cause, or start the members that are down"
		}
		if ended != nil {
			h.Logger.Error("the node has not finished its hand-over; keep its disk if you can", zap.String("state", state))
			return raftlog.Unknown(fmt.Errorf("stele: the hand-over of %s has not finished: %s: %w", h.Name, state, ended))
		}

		if begun && unready == "" {
			waiting.End() // the leader reports a decommission that is stuck
		} else {
			waiting.Fail(problem.Subject{Node: h.Name}, errors.New(state))
		}
		if now := time.Now(); now.After(warnAt) {
			warnAt = now.Add(time.Minute)
			h.Logger.Warn("waiting to stop", zap.String("reason", state))
		}

		poll := handOverPoll
		if empty {
			poll = emptyPoll
		}
		_ = clock.Sleep(ctx, poll, changed) // the next round sees that ctx has ended
	}
}
