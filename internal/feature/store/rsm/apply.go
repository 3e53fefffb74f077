package rsm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/notify"
)

// follow brings the machine up to date and keeps it so. It returns why it stopped.
func (r *Replica[R]) follow(ctx context.Context) error {
	resumed, err := r.resume(ctx)
	for trimmed := false; err == nil; resumed = false {
		err = r.catchUpAndApply(ctx, resumed, trimmed)
		trimmed = errors.Is(err, errTrimmed)
		if trimmed || errors.Is(err, errLoadDue) || errors.Is(err, errSkipped) {
			err = nil
		}
	}
	return err
}

// catchUpAndApply restores a snapshot or the load that is due, unless the machine has resumed or the log
// is complete and has neither. It then applies entries until that fails. trimmed says that a trim ended the last call.
func (r *Replica[R]) catchUpAndApply(ctx context.Context, resumed, trimmed bool) (err error) {
	load := r.dueLoad
	r.dueLoad = nil

	var m *marker
	from := r.progress().next
	if !resumed {
		m, err = r.reader.findSnapshot(ctx, load, r.fallback.skipped)
	}
	skipped := len(r.fallback.skipped) > 0
	if skipped && errors.Is(err, ErrNoSnapshot) {
		return r.fallback.exhausted()
	}
	if err != nil {
		return err
	}

	// The log is complete until its second snapshot.
	unused := from == 0 && load == nil && !trimmed && !skipped
	if unused && m != nil && m.progress.last.next == 0 {
		r.keepInitial()
	}
	if m != nil {
		from = m.next
	}

	defer r.holdLog(ctx, from, trimmed)()
	unreadable := false
	if m != nil {
		unreadable, err = r.restore(ctx, *m)
	} else if skipped {
		err = r.restoreInitial()
	}

	loading := load != nil && m == load
	switch {
	case loading && errors.Is(err, ErrFailed):
		return fmt.Errorf("%w (if no node can restore what Load was given, delete the topic %s and load again)", err, r.log.topic.Name)
	case unreadable && load == nil: // what precedes a load only leads to it again
		return r.skip(*m, err)
	case err != nil:
		return err
	}

	r.endFallback()
	return r.applyLog(ctx)
}

// call runs code of the machine. Its error or panic stops the replica.
func (r *Replica[R]) call(what string, f func() error) error {
	if err := r.site.Do(f); err != nil {
		return fmt.Errorf("%w: %s: %w", ErrFailed, what, wire.WithoutOutcome(err))
	}
	return nil
}

// resume sets the log position from which entries are applied, and reports whether the state
// machine had stored one.
func (r *Replica[R]) resume(ctx context.Context) (bool, error) {
	var stored []byte
	if r.durable != nil {
		if err := r.call("Position", func() (err error) { stored, err = r.durable.Position(); return err }); err != nil {
			return false, err
		}
	}

	at := position{incarnation: r.log.topic.Incarnation}
	if len(stored) > 0 {
		var err error
		if at, err = decodePosition(stored); err != nil {
			return false, r.refusePosition(ctx, err.Error())
		}
	}
	if at.incarnation != r.log.topic.Incarnation {
		return false, r.refusePosition(ctx, "the machine was deleted or restored, or this is another cluster")
	}

	var mark ext.Mark
	err := r.retry(ctx, func() (err error) {
		mark, err = r.log.host.Resume(ctx, r.log.Commands(), ext.Mark{Epoch: at.recovery, Offset: at.next})
		return err
	})
	if err != nil {
		return false, err
	}
	if mark.Offset < at.next {
		return false, r.refusePosition(ctx, fmt.Sprintf("a forced recovery lost the commands from offset %d, which it has applied", mark.Offset))
	}

	at.recovery = mark.Epoch
	r.state.Lock()
	defer r.state.Unlock()
	r.state.position = at
	return len(stored) > 0, nil
}

// refusePosition returns the error for a stored position that is not in the log. It is ErrPosition
// only if the state can be rebuilt, because the owner will then discard the state.
func (r *Replica[R]) refusePosition(ctx context.Context, why string) error {
	if _, err := r.reader.findSnapshot(ctx, nil, nil); err != nil {
		return err
	}
	return fmt.Errorf("%w: %s", ErrPosition, why)
}

// restore replaces the state with a snapshot. unreadable says that another snapshot may avoid the error.
func (r *Replica[R]) restore(ctx context.Context, m marker) (unreadable bool, err error) {
	source := r.reader.readSnapshot(ctx, m)
	err = r.call("Restore", func() error {
		// After a panic it may hold locks, and must not be called again.
		err := r.machine.Restore(countingReader{source, &r.restoredBytes})
		_, fatal := errors.AsType[*failure](err)
		unreadable = err != nil && !fatal
		return err
	})
	if err == nil {
		_, _ = io.Copy(io.Discard, source) // to verify it
	}
	if source.err != nil && source.err != io.EOF {
		return errors.Is(source.err, errMalformed) && (err == nil || unreadable), source.err
	}
	if err != nil {
		return unreadable, err
	}

	r.state.Lock()
	defer r.state.Unlock()
	r.state.position.progress = m.progress
	r.restores.Add(1)
	r.logger.Info("restored a snapshot", zap.Int64("offset", int64(m.next)), zap.Int64("bytes", m.size))
	return false, r.commit(nil)
}

// applyLog applies entries until that fails. The replica starts to serve once it has reached the
// current end of the log.
func (r *Replica[R]) applyLog(ctx context.Context) error {
	_, end, err := r.reader.logs[commands].Bounds(ctx)
	if err != nil {
		return err
	}

	c := r.reader.newCursor(commands, r.state.position.next)
	if c.next > end {
		return r.refusePosition(ctx, fmt.Sprintf("it is at offset %d, but the log ends at %d", c.next, end))
	}

	r.publish(c.next, nil)
	for c.next < end && err == nil {
		err = r.applyNext(ctx, c)
	}
	if err != nil {
		return err
	}

	defer r.beginService(ctx)()
	for err == nil {
		err = r.applyNext(ctx, c)
	}
	return err
}

// applyTurn is how long entries are applied before reads and proposers get their turn.
const applyTurn = 100 * time.Millisecond

// applyLimit is how long a turn may take, with its wait for the host's reads, before that is a problem.
const applyLimit = 10 * time.Minute

// applyNext waits for entries, and applies and commits them.
func (r *Replica[R]) applyNext(ctx context.Context, c *cursor) error {
	err := c.fetch(ctx)
	if err == nil {
		err = r.prepare(c)
	}
	for more := true; more && err == nil; {
		if more, err = r.applySome(ctx, c); err == nil {
			err = ctx.Err()
		}
	}
	return err
}

// applySome applies and commits fetched entries for one turn, and reports whether any may be left.
func (r *Replica[R]) applySome(ctx context.Context, c *cursor) (more bool, err error) {
	r.turns.Begin()
	defer r.turns.End()

	r.state.Lock()
	defer r.state.Unlock()
	ctx, cancel := clock.CancelAfter(ctx, applyTurn)
	defer cancel()

	readable := r.state.readable
	r.state.readable = false // and stays so if the machine fails halfway
	var results []result[R]
	if failed := r.call("Apply", func() error { results, err = r.applyFetched(ctx, c); return nil }); failed != nil {
		return false, fmt.Errorf("%w (offset %d)", failed, c.next-1)
	}

	if err == nil {
		err = r.commit(results)
	}
	if err == nil && r.dueLoad != nil {
		err = errLoadDue
	}
	r.state.readable = readable && err == nil
	return ctx.Err() != nil, err
}

// applyFetched applies the fetched entries until ctx ends or a load is due, and returns the results
// that local proposers wait for.
func (r *Replica[R]) applyFetched(ctx context.Context, c *cursor) (results []result[R], _ error) {
	for at := &r.state.position; ctx.Err() == nil; {
		record, err := c.step()
		if record == nil {
			return results, err
		}
		e, err := decodeEnvelope(record.Key)
		if err != nil {
			return nil, err
		}

		if e.kind == kindLoad {
			if r.dueLoad, err = at.loadAt(c.next-1, e, record.Value); r.dueLoad != nil || err != nil {
				return results, err // the position passes the entry only together with Restore
			}
		}

		at.advance(c.next-1, e, len(record.Value))
		if e.kind == kindMarker {
			m, err := decodeMarker(record.Value)
			if err != nil {
				return nil, err
			}
			at.noteSnapshot(m.extent(), m.bytes)
			r.markerApplied.Store(new(time.Now()))
		}
		if !at.admits(e) {
			if e.session == r.session { // only commands have a session, so this one was fenced off
				results = append(results, result[R]{sequence: e.sequence, err: at.checkTerm(e.term)})
			}
			continue
		}

		value, err := r.machine.Apply(Entry{
			Command: record.Value,
			Offset:  c.next - 1,
			Epoch:   at.epoch,
			Time:    time.UnixMilli(c.stamp).UTC(),
		})
		if f, ok := errors.AsType[*failure](err); ok {
			return nil, fmt.Errorf("%w: Apply: %w (offset %d)", ErrFailed, wire.WithoutOutcome(f), c.next-1)
		}
		if e.session == r.session {
			results = append(results, result[R]{e.sequence, value, err, err != nil})
		}
	}
	return results, nil
}

// commit stores the position and then passes the results to their proposers. r.state is locked.
func (r *Replica[R]) commit(results []result[R]) error {
	at := &r.state.position
	if r.durable != nil {
		if err := r.call("Commit", func() error { return r.durable.Commit(at.encode()) }); err != nil {
			return err
		}
	}
	r.logBytes.Store(at.bytes)
	r.publish(at.next, results)
	if at.snapshotDue(r.snapshotBytes) {
		notify.Wake(r.snapshotWake)
	}
	return nil
}
