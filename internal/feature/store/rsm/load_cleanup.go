package rsm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// An empty machine takes no snapshots, so nothing else would trim the chunks of failed loads. A plain trim
// is unsafe, because a load that only seems to have failed could then be committed without its chunks. A replica
// therefore first commits a snapshot of the empty machine. By noteLoad, no load counts that began before it.

// abandonLoad records in the background that a load has failed, and starts the cleanup.
func (r *Replica[R]) abandonLoad(m marker) {
	if m.size == 0 {
		return
	}

	l := r.log
	l.host.Go(func() {
		// Without this record, the load counts as running for abandonAfter.
		_, hold, _ := l.write(r.lifetime, snapshots, topic.Record{Key: chunkKey{id: m.id, number: loadFailed}.encode()})
		hold.Release()
		notify.Wake(r.loadWake)
	})
}

// cleanUpLoads removes the chunks of failed loads whenever a local load begins or fails, until ctx ends.
func (r *Replica[R]) cleanUpLoads(ctx context.Context) {
	failing := r.log.env.Problems.Track(problem.CleanupFailing)
	defer failing.End()

	var pause time.Duration // before the next attempt; 0 after a success
	for {
		if pause > 0 {
			_ = clock.Sleep(ctx, pause, r.loadWake) // ctx is checked below
		} else {
			select {
			case <-r.loadWake:
			case <-ctx.Done():
			}
		}
		if ctx.Err() != nil {
			return
		}

		err := r.trimFailedLoads(ctx)
		if err == nil {
			pause = 0
			failing.End()
			continue
		}

		pause = backoff.Next(pause, trimRetry, 10*time.Minute)
		if !errors.Is(err, topic.ErrRecordsHeld) { // a backup still needs them
			failing.Fail(problem.Subject{Topic: r.log.topic.Name}, fmt.Errorf("remove a failed load: %w", err))
		}
	}
}

// trimFailedLoads removes the failed loads that precede all running ones, if the machine is empty.
func (r *Replica[R]) trimFailedLoads(ctx context.Context) error {
	p, err := r.currentProgress(ctx)
	if err != nil || !p.isEmpty() {
		return err
	}

	loads, err := r.log.listLoads(ctx)
	if err != nil {
		return err
	}
	last, ok := loads.lastNeedless(r.log.env.Time.Now())
	if !ok {
		return nil
	}

	if err := r.fenceLoads(ctx, last); err != nil {
		return err
	}
	if p, err = r.currentProgress(ctx); err != nil || !p.isEmpty() {
		return err
	}
	return r.log.trim(ctx, r.log.trimPointOfChunks(ctx, p))
}

// fenceLoads commits a snapshot of the empty machine, after which no load counts whose first chunk is at or
// before an offset. It commits none if the machine is no longer empty.
func (r *Replica[R]) fenceLoads(ctx context.Context, last storage.Offset) error {
	// A log that begins with a marker does not count as empty. No replica applies a command of an unknown term.
	if _, err := r.appendControl(ctx, envelope{kind: kindFenced, term: Term{id: r.log.env.Rand() | 1}}, nil); err != nil {
		return err
	}

	select {
	case r.snapshotting <- struct{}{}:
		defer func() { <-r.snapshotting }()
	case <-ctx.Done():
		return ctx.Err()
	}

	return r.withCapture(func(at progress, write func(io.Writer) error) error {
		if !at.isEmpty() {
			return nil
		}
		m, err := r.log.writeChunks(ctx, at, fullPace, write)
		if err != nil {
			return err
		}

		// With its true first chunk, the snapshot would also overtake the running loads. Readers skip their chunks.
		m.first = last
		_, err = r.log.appendMarker(ctx, m)
		return err
	})
}

// A loadList describes the loads that have chunks in the topic.
type loadList struct {
	byID map[uint64]*loadAttempt
	end  storage.Offset // of the partition
}

type loadAttempt struct {
	first   storage.Offset // of its first remaining chunk
	written time.Time      // when its last chunk was appended
	failed  bool
}

// isRunning reports whether the load has not failed, and has written a chunk within patience.
func (a *loadAttempt) isRunning(now time.Time, patience time.Duration) bool {
	return !a.failed && now.Sub(a.written) < patience
}

// listLoads reads the partition of the chunks.
func (l *Log) listLoads(ctx context.Context) (loadList, error) {
	reader := l.newReader()
	start, end, err := reader.logs[snapshots].Bounds(ctx)
	if err != nil {
		return loadList{}, err
	}

	list := loadList{byID: map[uint64]*loadAttempt{}, end: end}
	for c := reader.newCursor(snapshots, start); c.next < end; {
		record, err := c.read(ctx)
		if err != nil {
			return loadList{}, err
		}
		key, err := decodeChunkKey(record.Key)
		if err != nil {
			return loadList{}, err
		}
		list.add(key, c.next-1, time.UnixMilli(c.stamp))
	}
	return list, nil
}

// add accounts for the chunk at an offset.
func (l loadList) add(key chunkKey, offset storage.Offset, written time.Time) {
	load := l.byID[key.id]
	switch {
	case key.id == noticeID || key.next != 0: // it belongs to a snapshot
	case load != nil:
		load.written = written
		load.failed = load.failed || key.number == loadFailed
	case key.number != loadFailed:
		headTrimmed := key.number > 0
		l.byID[key.id] = &loadAttempt{first: offset, written: written, failed: headTrimmed}
	}
}

// lastNeedless returns the offset of the last record before all running loads. It reports whether a trim to that
// offset would remove a chunk of another load.
func (l loadList) lastNeedless(now time.Time) (storage.Offset, bool) {
	oldest := l.end
	last := l.end - 1
	for _, load := range l.byID {
		oldest = min(oldest, load.first)
		if load.isRunning(now, abandonAfter) {
			last = min(last, load.first-1)
		}
	}
	return last, oldest < last
}
