package raftlog

import (
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/storage"
)

// checkpoint writes a checkpoint and reports the result to the loop. It runs in its own
// goroutine.
func (h *Host) checkpoint(generation uint64, states []storage.ReplicaState) {
	for i := range states {
		states[i].Tail = nil // not needed, and a checkpoint can take seconds
	}
	err := h.cfg.Store.Checkpoint(generation, states)
	h.mailbox.post(func(in *inbox) {
		in.calls = append(in.calls, func() { h.loop.checkpointDone(err) })
	})
}

// checkpointDone allows the next journal rotation. If a log could not be synced, the checkpoint
// was written without it, and its group fails now instead of at its next append. After any other
// error the journal keeps everything, and the next rotation tries again. If the checkpoint table
// or the journal itself failed, the next journal write fails.
func (l *loop) checkpointDone(err error) {
	l.journal.checkpointing = false

	var logs *storage.LogsFailedError
	switch {
	case errors.As(err, &logs):
		for i, r := range logs.Replicas {
			if g := l.h.group(r); g != nil {
				l.failGroup(g, logs.Errs[i])
			}
		}
		l.rewindLogs()
	case err != nil:
		l.h.cfg.Logger.Error("checkpoint failed; old journal files are kept", zap.Error(err))
		return
	}
	l.h.stats.checkpoints.Add(1)
}

const (
	minRewindPause = time.Second
	maxRewindPause = 30 * time.Second
)

// rewinds tracks replicas that cannot be opened because their log failed. The
// next checkpoint recovers their unsynced entries from the journal, and the next
// OpenGroup after it writes those entries again.
type rewinds struct {
	wanted map[ReplicaID]bool
	pause  time.Duration
	next   time.Time // earliest time to force another checkpoint
}

// request records a replica and reports whether to force a checkpoint now.
// Checkpoints are expensive, so a disk that keeps failing gets fewer of them.
func (w *rewinds) request(r ReplicaID, now time.Time) bool {
	if w.wanted == nil {
		w.wanted = map[ReplicaID]bool{}
	}
	w.wanted[r] = true

	if now.Before(w.next) {
		return false
	}

	if now.Sub(w.next) > maxRewindPause {
		w.pause = 0
	}
	w.pause = backoff.Next(w.pause, minRewindPause, maxRewindPause)
	w.next = now.Add(w.pause)
	return true
}

func (l *loop) requestRewind(r ReplicaID) {
	if l.rewinds.request(r, time.Now()) {
		l.h.CutJournal()
	}
}

// rewindLogs moves failed logs back to their last checkpointed position, so that they can be
// reopened. It skips replicas that are in use. It must run between a checkpoint and the next
// journal rotation.
func (l *loop) rewindLogs() {
	for r := range l.rewinds.wanted {
		st, ok := l.dormant[r]
		if !ok || l.opening[r] != 0 || l.leaving[r] != nil {
			continue
		}

		if st, ok = l.h.cfg.Store.RewindLog(st); ok {
			l.dormant[r] = st
			l.h.cfg.Logger.Info("rebuilding a failed log from the journal", zap.Stringer("replica", r), zap.Int("entries", len(st.Tail)))
		}
	}
	clear(l.rewinds.wanted)
}
