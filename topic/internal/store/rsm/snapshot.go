package rsm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/problem"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

const (
	// standby is the minimum time that a follower waits for the leader to do work that is due.
	standby = 3 * time.Second
	// trimRetry is the interval between attempts to trim a log that a backup still needs.
	trimRetry = 10 * time.Second
)

// Standby returns how long this node leaves work that any replica can do to the others: not
// at all if it leads the log, and otherwise a random time of 3 to 6 s.
func (l *Log) Standby() time.Duration {
	if l.Leads() {
		return 0
	}
	return standby + time.Duration(l.env.Rand()%uint64(standby))
}

func (r *Replica[R]) progress() progress {
	r.state.RLock()
	defer r.state.RUnlock()
	return r.state.position.progress
}

// takeSnapshots takes the snapshots that are due, and trims the log behind them.
func (r *Replica[R]) takeSnapshots(ctx context.Context) {
	var pause time.Duration
	var untrimmed, overdue extent // the newest and an older one to which the log could not be trimmed
	trim := func() {
		if r.log.trim(ctx, untrimmed) == nil {
			untrimmed = extent{}
			overdue = extent{}
		} else if r.log.trim(ctx, overdue) == nil { // holds that overlap may never free the newest
			overdue = untrimmed
		}
	}

	failing := r.log.env.Problems.Track(problem.CleanupFailing)
	defer failing.End()

	for ctx.Err() == nil {
		turn := r.isTurn(ctx)
		if !turn {
			failing.End() // some replica has taken the snapshot
		}

		switch {
		case turn:
			behind, err := r.snapshot(ctx)
			if err == nil {
				pause = 0
				untrimmed = behind
				failing.End()
			} else if ctx.Err() == nil {
				failing.Fail(problem.Subject{Topic: r.log.topic.Name}, fmt.Errorf("snapshot: %w", err))
				r.logger.Warn("cannot take a snapshot; the log grows until one succeeds", zap.Error(err))
				pause = backoff.Next(pause, time.Second, 10*time.Minute)
				_ = clock.Sleep(ctx, r.log.env.Clock, pause, nil) // the loop checks ctx
			}
			trim()
		case untrimmed != extent{}:
			if clock.Sleep(ctx, r.log.env.Clock, trimRetry, r.snapshotWake) == nil {
				trim()
			}
		case r.mayShrink():
			_ = clock.Sleep(ctx, r.log.env.Clock, shrinkCheck, r.snapshotWake) // the loop checks ctx
		default:
			select {
			case <-r.snapshotWake:
			case <-ctx.Done():
			}
		}
	}
}

// isTurn reports whether a snapshot is due and no other replica seems to write one.
// Concurrent snapshots only waste work.
func (r *Replica[R]) isTurn(ctx context.Context) bool {
	for seen := storage.Offset(-1); ; {
		if !r.wantsSnapshot() {
			return false
		}
		wait := r.log.Standby()
		if wait == 0 {
			return true
		}
		_, end, err := r.log.bounds(ctx, snapshots)
		if err == nil && end == seen {
			return true
		}
		seen = end
		if clock.Sleep(ctx, r.log.env.Clock, wait, nil) != nil {
			return false
		}
	}
}

// Snapshot takes a snapshot now. It also trims the log, unless a backup still needs it.
func (r *Replica[R]) Snapshot(ctx context.Context) error {
	end, err := r.End(ctx)
	if err != nil {
		return err
	}
	// The machine's code may ignore ctx, so it does not get the caller's goroutine.
	done := make(chan error, 1)
	go func() {
		err := raftlog.Retry(errors.New("state: the machine's snapshot ended its goroutine"))
		defer func() { done <- err }()
		err = r.snapshotAndTrim(ctx, end)
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return raftlog.Retry(ctx.Err())
	}
}

func (r *Replica[R]) snapshotAndTrim(ctx context.Context, end storage.Offset) error {
	return r.Use(ctx, end, func(ctx context.Context) error {
		behind, err := r.snapshot(ctx)
		if err == nil {
			err = r.log.trim(ctx, behind)
		}
		if errors.Is(err, topic.ErrRecordsHeld) {
			return nil
		}
		return err
	})
}

// snapshot commits a snapshot, and returns the one to which the log may then be trimmed.
func (r *Replica[R]) snapshot(ctx context.Context) (behind extent, err error) {
	select {
	case r.snapshotting <- struct{}{}:
		defer func() { <-r.snapshotting }()
	case <-ctx.Done():
		return behind, raftlog.Retry(ctx.Err())
	}
	var offset storage.Offset
	items, _ := r.items()
	source, at, err := r.capture()
	if err == nil {
		offset, err = r.log.writeSnapshot(ctx, at, func(w io.Writer) error {
			return r.runSnapshot(func() error { _, err := source.WriteTo(w); return err })
		})
		if c, ok := source.(io.Closer); ok {
			err = errors.Join(err, r.runSnapshot(c.Close))
		}
	}
	if err == nil {
		err = r.Await(ctx, offset+1)
	}
	if err != nil {
		r.snapshotFailures.Add(1)
		return behind, err
	}
	r.snapshots.Add(1)
	r.census.Store(&census{at.next, items})
	return r.progress().previous, nil
}

// runSnapshot runs the state machine's code for a snapshot. A failure does not stop the replica.
func (r *Replica[R]) runSnapshot(f func() error) error {
	if err := r.site.Do(f); err != nil {
		return raftlog.Retry(err)
	}
	return nil
}

func (r *Replica[R]) capture() (source io.WriterTo, at progress, err error) {
	r.state.Lock()
	defer r.state.Unlock()
	if !r.state.readable {
		return nil, at, raftlog.Retry(errors.New("state: the machine has stopped serving"))
	}
	err = r.runSnapshot(func() (err error) { source, err = r.machine.Snapshot(); return err })
	return source, r.state.position.progress, err
}
