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
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

const (
	// trimRetry is the interval between attempts to trim a log that a backup still needs.
	trimRetry = 10 * time.Second
	// slowRepeat is how long a snapshot that has started over may take before that is a problem.
	slowRepeat = 10 * time.Minute
)

func (r *Replica[R]) progress() progress {
	r.state.RLock()
	defer r.state.RUnlock()
	return r.state.position.progress
}

// takeSnapshots takes the snapshots that are due, and trims the log behind them.
func (r *Replica[R]) takeSnapshots(ctx context.Context) {
	var pause time.Duration
	var disk diskHistory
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
		t, turn, err := r.awaitTurn(ctx)
		if !turn {
			failing.End() // some replica has taken the snapshot
		}

		switch {
		case turn:
			var behind extent
			if err == nil {
				behind, err = r.snapshotInTurn(ctx, t)
			}
			if err == nil {
				pause = 0
				untrimmed = behind
				failing.End()
			} else if ctx.Err() == nil && err != errTurnTaken {
				failing.Fail(problem.Subject{Topic: r.log.topic.Name}, fmt.Errorf("snapshot: %w", err))
				r.logger.Warn("cannot take a snapshot; the log grows until one succeeds", zap.Error(err))
				pause = backoff.Next(pause, time.Second, 10*time.Minute)
				r.pauseUntilSnapshot(ctx, pause)
			}
			trim()
		case untrimmed != extent{}:
			if clock.Sleep(ctx, trimRetry, r.snapshotWake) == nil {
				trim()
			}
		case r.mayShrink():
			if clock.Sleep(ctx, shrinkCheck, r.snapshotWake) == nil {
				r.supersedeIfSmaller(ctx, &disk)
			}
		default:
			select {
			case <-r.snapshotWake:
			case <-ctx.Done():
			}
		}
	}
}

// pauseUntilSnapshot sleeps after a failed snapshot. It returns early if another one succeeds, which ends the problem.
func (r *Replica[R]) pauseUntilSnapshot(ctx context.Context, pause time.Duration) {
	last := r.progress().last
	for ; pause > 0 && r.progress().last == last; pause -= trimRetry {
		if clock.Sleep(ctx, min(pause, trimRetry), nil) != nil {
			return
		}
	}
}

// snapshotInTurn takes the snapshot that is due. A snapshot cannot resume, so restarts can keep a long one from
// ever finishing. A long attempt that follows an unfinished one is therefore a problem.
func (r *Replica[R]) snapshotInTurn(ctx context.Context, t tail) (behind extent, err error) {
	if t.failed() || t.unfinished(r.progress()) {
		problems := r.log.env.Problems
		slow := problems.TrackBy(problem.Rule{Hung: problem.CleanupFailing})
		defer slow.End()

		slow.Set(problem.Subject{Node: problems.Node(), Topic: r.log.topic.Name}, problem.Progress{
			Deadline: time.Now().Add(slowRepeat),
			Error:    "a long snapshot was interrupted and has started over: pause deploys and restarts until this problem ends",
		})
	}
	return r.snapshot(ctx, t, true)
}

// supersede makes a snapshot due that is newer than the one taken at an offset.
func (r *Replica[R]) supersede(next storage.Offset) {
	r.mustCover.Store(max(r.mustCover.Load(), int64(next)+1))
	notify.Wake(r.snapshotWake)
}

// Snapshot takes a snapshot now. It also trims the log, unless a backup still needs it.
func (r *Replica[R]) Snapshot(ctx context.Context) error { return r.untilStop(ctx, r.snapshotNow) }

func (r *Replica[R]) snapshotNow(ctx context.Context) error {
	// This also hurries a snapshot that has already begun, which the caller must wait for.
	r.snapshotCallers.Add(1)
	defer r.snapshotCallers.Add(-1)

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
		t, err := r.log.readTail(ctx)
		if err != nil {
			return request.ReadError(err)
		}

		behind, err := r.snapshot(ctx, t, false)
		if err == nil {
			err = r.log.trim(ctx, behind)
		}
		if errors.Is(err, topic.ErrRecordsHeld) {
			return nil
		}
		return err
	})
}

// snapshot commits a snapshot, and returns the one to which the log may then be trimmed. If exclusive is set,
// it gives way to one that has begun since t was read.
func (r *Replica[R]) snapshot(ctx context.Context, t tail, exclusive bool) (behind extent, err error) {
	select {
	case r.snapshotting <- struct{}{}:
		defer func() { <-r.snapshotting }()
	case <-ctx.Done():
		return behind, raftlog.Retry(ctx.Err())
	}
	abandoned := t.failed() || (exclusive && t.unfinished(r.progress()))

	// Chunks can be trimmed only behind complete snapshots, so a machine that keeps failing must not add any.
	err = r.checkRoom(ctx)
	if err == nil && abandoned {
		err = r.withCapture(func(_ progress, write func(io.Writer) error) error { return write(discarder{ctx}) })
	}

	began := time.Now()
	if err == nil && exclusive {
		err = r.claim(ctx, t)
	}
	if err == nil {
		err = r.commitSnapshot(ctx, time.Since(began))
	}
	if err != nil {
		if err != errTurnTaken {
			r.snapshotFailures.Add(1)
		}
		return behind, err
	}

	p := r.progress()
	switch {
	case !abandoned:
	case !r.hostFormat:
		r.supersede(p.last.next) // so that the trim reaches the abandoned chunks, even if the machine is idle
	case p.previous == extent{} && p.load == 0:
		return r.log.trimPointOfChunks(ctx, p), nil
	default:
		// The abandoned chunks stay until the next snapshot is due. Taking it now would trim the previous
		// snapshot, which may be the last one that the host's other builds can read.
	}
	return p.previous, nil
}

// trimPointOfChunks returns where to trim a machine that was not loaded, to remove the chunks before its last
// snapshot. Only a complete log makes those needless, so the result is otherwise the usual one, p.previous.
func (l *Log) trimPointOfChunks(ctx context.Context, p progress) extent {
	if start, _, err := l.bounds(ctx, commands); err != nil || start > 0 {
		return p.previous
	}
	return extent{first: p.last.first}
}

// commitSnapshot writes a snapshot and applies its marker, or else appends a notice of failure.
// claim is the time that its claim took.
func (r *Replica[R]) commitSnapshot(ctx context.Context, claim time.Duration) error {
	var offset storage.Offset
	var counted census
	counted.items, _ = r.items()

	err := r.withCapture(func(at progress, write func(io.Writer) error) (err error) {
		counted.next = at.next
		offset, err = r.log.writeSnapshot(ctx, at, r.paceFrom(at, claim), write)
		return err
	})
	if err != nil {
		// The offset leads a search to the last snapshot. Without the notice, the replicas wait for abandonAfter.
		_, _ = r.log.appendNotice(ctx, noticeFailure, r.progress().last.next)
		return err
	}
	if err := r.Await(ctx, offset+1); err != nil {
		return err
	}

	r.snapshots.Add(1)
	r.census.Store(&counted)
	return nil
}

// withCapture captures the state, and gives use a function that writes it.
func (r *Replica[R]) withCapture(use func(at progress, write func(io.Writer) error) error) error {
	source, at, err := r.capture()
	if err != nil {
		return err
	}

	err = use(at, func(w io.Writer) error {
		return r.runSnapshot(func() error { _, err := source.WriteTo(w); return err })
	})
	if c, ok := source.(io.Closer); ok {
		err = errors.Join(err, r.runSnapshot(c.Close))
	}
	return err
}

// A discarder is like io.Discard until its context ends.
type discarder struct{ ctx context.Context }

func (d discarder) Write(p []byte) (int, error) { return len(p), d.ctx.Err() }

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
