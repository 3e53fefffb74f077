package raftlog

import (
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
)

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
	if l.rewinds.request(r, l.h.cfg.Clock.Now()) {
		l.h.CutJournal()
	}
}

// rewindLogs rewinds the requested replicas that nothing else is using. It must
// run between a checkpoint and the next rotation.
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
