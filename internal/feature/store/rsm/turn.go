package rsm

import (
	"context"
	"errors"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A snapshot becomes due on all replicas, and one should write it. They agree on which through the
// partition of the chunks: a replica appends a claim, and goes ahead only if nothing else was appended
// since it decided. Safety does not depend on that, because concurrent snapshots only waste work.

const (
	// standby is the minimum time that a follower waits for the leader to do work that is due.
	standby = 3 * time.Second
	// abandonAfter is how long an unfinished snapshot may add no chunk before another is begun.
	abandonAfter = time.Minute
)

var errTurnTaken = errors.New("state: another replica has begun a snapshot")

// Standby returns how long this node leaves work that any replica can do to the others: not
// at all if it leads the log, and otherwise a random time of 3 to 6 s.
func (l *Log) Standby() time.Duration {
	if l.Leads() {
		return 0
	}
	return standby + time.Duration(l.env.Rand()%uint64(standby))
}

// A tail describes the end of the partition of the chunks.
type tail struct {
	end    storage.Offset
	newest chunkKey // zero if there is none
}

// failed reports whether the last attempt at a snapshot has failed.
func (t tail) failed() bool { return t.newest.id == noticeID && t.newest.number == noticeFailure }

// unfinished reports whether a snapshot has begun, and had neither been committed as of p nor failed.
func (t tail) unfinished(p progress) bool { return t.newest.next > p.last.next && !t.failed() }

func (l *Log) readTail(ctx context.Context) (t tail, err error) {
	ctx, cancel := clock.CancelAfter(ctx, abandonAfter)
	defer cancel()

	var start storage.Offset
	reader := l.newReader()
	start, t.end, err = reader.logs[snapshots].Bounds(ctx)
	if err == nil && start < t.end {
		t.newest, err = reader.chunkAt(ctx, t.end-1)
	}
	if errors.Is(err, errTrimmed) {
		err = nil // newer snapshots exist, so a claim will fail
	}
	return t, err
}

// appendNotice appends a claim or a notice of failure, and returns its offset.
func (l *Log) appendNotice(ctx context.Context, notice uint64, next storage.Offset) (storage.Offset, error) {
	offset, hold, err := l.write(ctx, snapshots, topic.Record{Key: chunkKey{noticeID, next, notice}.encode()})
	hold.Release()
	return offset, err
}

// claim announces a snapshot. It returns errTurnTaken if the partition no longer ended at t.
func (r *Replica[R]) claim(ctx context.Context, t tail) error {
	offset, err := r.log.appendNotice(ctx, noticeClaim, r.progress().next)
	if err == nil && offset != t.end {
		return errTurnTaken
	}
	return err
}

// awaitTurn waits until no other replica seems to write a snapshot, and reports whether one is still due.
func (r *Replica[R]) awaitTurn(ctx context.Context) (t tail, due bool, err error) {
	seen := storage.Offset(-1)
	var quiet time.Duration // for which the partition has ended at seen

	for r.wantsSnapshot() {
		if r.putsOffSnapshot() {
			if err := clock.Sleep(ctx, spacingCheck, nil); err != nil {
				return t, true, err
			}
			continue
		}

		if t, err = r.log.readTail(ctx); err != nil {
			return t, true, err
		}
		if t.end != seen {
			seen = t.end
			quiet = 0
		}

		wait := r.log.Standby()
		if wait == 0 || quiet > 0 {
			// A replica that lags may not have reached the marker of the snapshot that it thinks is due.
			p, err := r.currentProgress(ctx)
			if err != nil {
				return t, true, err
			}
			if !t.unfinished(p) || quiet >= abandonAfter {
				return t, r.wantsSnapshot(), nil
			}
		}

		wait = max(wait, standby)
		if err := clock.Sleep(ctx, wait, nil); err != nil {
			return t, true, err
		}
		quiet += wait
	}
	return t, false, nil
}
