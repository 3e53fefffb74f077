package topic

import (
	"context"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/metastore"
)

const (
	// closeWait bounds how long a pass waits for a replica that failed to be
	// closed: what it was doing may hang.
	closeWait = 5 * time.Second
	// soundAfter is how long a replica that was opened again has to run for its
	// failures before that not to count.
	soundAfter = time.Minute
)

// closeFailed closes the replicas that failed while they were open, side by
// side: they are missing then, and are opened again after a pause, which is
// longer if they fail again soon.
func (rc *reconciler) closeFailed(ctx context.Context, assigned []metastore.NodeAssignment) {
	if rc.m.cfg.Host.Failed() != nil {
		return // nothing can be opened on this node any more
	}
	var failed []*replica
	for _, a := range assigned {
		if r := rc.m.replica(addressOf(a)); r != nil && r.Failed() != nil && rc.due(r.Address) {
			failed = append(failed, r)
		}
	}
	errs := make([]error, len(failed))
	var group sync.WaitGroup
	slots := make(chan struct{}, openAtOnce)
	for i, r := range failed {
		slots <- struct{}{}
		group.Go(func() {
			defer func() { <-slots }()
			ctx, cancel := clock.WithTimeout(ctx, rc.m.cfg.Clock, closeWait)
			defer cancel()
			errs[i] = rc.m.cfg.Host.CloseGroup(ctx, r.ID)
		})
	}
	group.Wait()
	for i, r := range failed {
		rc.noteFailed(r, errs[i])
	}
}

// due reports whether a replica that failed is not to be left alone for now.
func (rc *reconciler) due(at address) bool {
	r := rc.retries[at]
	return r == nil || !rc.m.cfg.Clock.Now().Before(r.at)
}

// noteFailed has a replica that failed opened again, or if it could not be
// closed, closed.
func (rc *reconciler) noteFailed(r *replica, closing error) {
	now := rc.m.cfg.Clock.Now()
	last := rc.lapses[r.Address]
	if last == nil || now.Sub(last.at) > soundAfter {
		last = &retry{}
		rc.lapses[r.Address] = last
	}
	last.pause = nextPause(last.pause)
	last.at = now.Add(last.pause)
	rc.retries[r.Address] = &retry{pause: last.pause, at: last.at}
	log := r.Logger(rc.m.cfg.Logger)
	if closing != nil {
		log.Warn("a replica that failed could not be closed; it is tried again", zap.Error(closing))
		return
	}
	log.Error("a replica failed; it is opened again", zap.Error(r.Failed()), zap.Duration("in", last.pause))
	if h, ok := rc.held[r.ID]; ok { // its log may end where no sync has reached
		h.unwritten = true
		rc.held[r.ID] = h
	}
	rc.m.mu.Lock()
	delete(rc.m.mu.replicas, r.Address)
	rc.m.mu.failures[r.Address] = r.Failed()
	rc.m.mu.Unlock()
	r.part.Close()
	rc.m.opened.Broadcast()
	r.Changed.Broadcast()
	rc.mend(r.Name, r.Where(), r.Address, r.ID, r.Failed())
}
