package scan

import (
	"context"

	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/topic"
)

// Lag returns how many records the body of the loop over Records has yet to finish, among those that
// were acknowledged before the call. In a compacted topic it counts offsets, so it includes the records
// that compaction has removed. With Config.StopAtEnd it also counts the records after the reader's end.
//
// Any goroutine may call it, including the loop's body. It does not wait for the loop, and works while no
// loop runs. It shares the requests of WaitCaughtUp, and so needs the same majorities and fails in
// the same way when the cluster is unavailable, the topic is deleted or the reader is closed.
func (r *Reader) Lag(ctx context.Context) (int64, error) {
	if ctx == nil {
		return 0, topic.ErrNoContext
	}

	anyLoop := func() *loopState { return new(loopState) } // never ends
	targets, err := r.awaitTargets(ctx, anyLoop)
	if err != nil {
		return 0, request.Wrap("find the reader's lag", err)
	}

	var lag int64
	for _, t := range targets {
		next := max(t.first, t.probe.finished.position())
		lag += int64(max(t.end-next, 0))
	}
	return lag, nil
}
