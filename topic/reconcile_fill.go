package topic

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/upkeep/logcopy"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

const (
	// fillsAtOnce is how many local replicas copy a log at a time. The others start as those
	// copies end.
	fillsAtOnce = 8
	// installWait bounds how long a pass waits for a replica to be closed and its
	// reset to be synced.
	installWait = 10 * time.Second
)

// fill is a log copy that runs in a goroutine. The reconciler owns the result once done is closed.
type fill struct {
	*logcopy.Fill
	r      *replica
	cancel context.CancelFunc
	done   chan struct{}
	err    error
}

// startFill starts copying a log for a replica that its leader cannot catch up through raft.
func (m *Manager) startFill(r *replica, leader storage.NodeID) *fill {
	ctx, cancel := context.WithCancel(m.lifetime)
	f := &fill{Fill: m.bootstrap.NewFill(&r.Replica), r: r, cancel: cancel, done: make(chan struct{})}
	m.running.Go(func() {
		defer cancel()
		defer m.needsPass.Broadcast()
		defer close(f.done)
		f.err = f.Run(ctx, leader)
	})
	return f
}

// ended reports whether the copy has finished or failed.
func (f *fill) ended() bool { return notify.Closed(f.done) }

// reconcileFills starts, cancels and installs log copies. It runs in the reconciler, so a
// deletion or canceled move takes effect between steps, and the staged files are gone before
// the topic's directory moves.
func (rc *reconciler) reconcileFills(ctx context.Context) {
	for id, f := range rc.fills {
		switch {
		case rc.m.replica(f.r.Address) != f.r || f.r.Ending.Load():
			f.cancel()
			<-f.done
		case !f.ended():
			continue
		case f.err == nil:
			if !rc.install(ctx, f) {
				continue // retry in a later pass
			}
		case rc.m.lifetime.Err() == nil && !errors.Is(f.err, logcopy.ErrNoFill):
			f.Log().Warn("log copy failed; will retry when the leader requests it", zap.Error(f.err))
		}

		f.Drop()
		f.r.behind.Store(0)
		delete(rc.fills, id)
	}

	rc.startFills()
}

// copies returns the number of log copies, for replicas that lag and for those that have lost their logs.
func (rc *reconciler) copies() int {
	n := len(rc.fills)
	for _, s := range rc.restores {
		if s.fill != nil {
			n++
		}
	}
	return n
}

// startFills starts log copies for the replicas that need one, up to fillsAtOnce in total.
func (rc *reconciler) startFills() {
	rc.m.mu.RLock()
	var behind []*replica
	for _, r := range rc.m.mu.replicas {
		if r.behind.Load() != 0 && rc.fills[r.ID] == nil && !r.Ending.Load() && r.Failed() == nil {
			behind = append(behind, r)
		}
	}
	rc.m.mu.RUnlock()

	copies := rc.copies()
	for _, r := range behind {
		r.awaitsFill.Store(copies >= fillsAtOnce)
		if copies >= fillsAtOnce {
			continue // the end of a copy causes the next pass
		}
		rc.fills[r.ID] = rc.m.startFill(r, raftlog.NodeID(r.behind.Load()))
		copies++
	}
}

// endFills cancels the log copies of a topic and removes their staged files.
func (rc *reconciler) endFills(i storage.Incarnation) {
	rc.endRestores(i)
	for id, f := range rc.fills {
		if f.r.Incarnation == i {
			f.cancel()
			<-f.done
			f.Drop()
			delete(rc.fills, id)
		}
	}
}

// install resets a replica to its copied log and closes it, so that this pass reopens it. It
// reports whether f can be discarded.
func (rc *reconciler) install(ctx context.Context, f *fill) bool {
	ctx, cancel := clock.CancelAfter(ctx, installWait)
	defer cancel()

	var installed bool
	if !f.Given {
		err := rc.m.cfg.Host.ResetGroup(ctx, f.r.ID, f.Begin, f.Cut.Term)
		installed = err == nil
		f.Given = err == nil || raftlog.OutcomeOf(err) == raftlog.OutcomeUnknown
		switch {
		case err == nil:
			f.Log().Info("installed log copy", zap.Uint64("up_to", uint64(f.Begin.Index)), zap.Int64("bytes", f.Got.Load()))
			rc.m.stats.fills.Add(1)
		case f.Given || raftlog.OutcomeOf(err) == raftlog.OutcomeRetry:
			f.Log().Warn("failed to install log copy; will retry", zap.Error(err))
		default:
			f.Log().Info("discarding log copy that is no longer needed", zap.Error(err))
		}
		if err != nil && !f.Given && raftlog.OutcomeOf(err) == raftlog.OutcomeRetry {
			rc.later(f.r.Address)
			return false
		}
	}

	if err := rc.m.cfg.Host.CloseGroup(ctx, f.r.ID); err != nil {
		f.Log().Warn("failed to close replica to install its log copy", zap.Error(err))
		rc.later(f.r.Address)
		return false
	}
	if !installed && f.Given {
		if has, known := rc.hasCopy(f); known && !has { // ResetGroup timed out before it submitted the reset
			f.Given = false
			rc.later(f.r.Address)
			return false
		}
	}

	rc.forget(f.r)
	return true
}

// hasCopy reports whether f has become the log of its closed replica. known is false if the host
// has stopped or lacks the replica.
func (rc *reconciler) hasCopy(f *fill) (has, known bool) {
	for _, st := range rc.m.cfg.Host.Replicas() {
		if st.Replica == f.r.ID {
			return st.Log.Reset == f.Begin.Reset, true
		}
	}
	return false, false
}

// later schedules a retry for a replica, with backoff.
func (rc *reconciler) later(at address) {
	r := rc.retries[at]
	if r == nil {
		r = &retry{}
		rc.retries[at] = r
	}
	r.pause = nextPause(r.pause)
	r.at = time.Now().Add(r.pause)
}

// forget drops a closed replica and wakes its waiters.
func (rc *reconciler) forget(r *replica) {
	rc.m.mu.Lock()
	if rc.m.mu.replicas[r.Address] == r {
		delete(rc.m.mu.replicas, r.Address)
	}
	rc.m.mu.Unlock()

	r.part.Close()
	rc.m.opened.Broadcast()
	r.Changed.Broadcast()
}
