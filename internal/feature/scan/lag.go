package scan

import (
	"context"

	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/topic"
)

// Lag implements stele.TopicReader.Lag.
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
