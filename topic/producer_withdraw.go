package topic

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/internal/wire"
)

// diskRejection is a lane's last rejection by a full disk. It outlives the error
// of the last attempt, because a leader with a full disk also rejects records
// while it looks for a successor.
type diskRejection struct {
	err *raftlog.DiskFullError
	at  time.Time
}

// noteDiskFullLocked records err if it is a rejection by a full disk.
func (l *lane) noteDiskFullLocked(err error) {
	if full, ok := errors.AsType[*raftlog.DiskFullError](err); ok {
		l.mu.rejection = diskRejection{full, l.p.m.cfg.Clock.Now()}
	}
}

// diskFullLocked reports whether a full disk is what holds the lane up.
func (l *lane) diskFullLocked() bool {
	r := l.mu.rejection
	return r.err != nil && l.p.m.cfg.Clock.Now().Sub(r.at) < max(l.p.m.cfg.CallTimeout, 2*backoff.MaxRequest)
}

// withDiskFullLocked adds the lane's *DiskFullError, if any, to err without
// changing the outcome.
func (l *lane) withDiskFullLocked(err error) error {
	if !l.diskFullLocked() || errors.As(err, new(*raftlog.DiskFullError)) {
		return err
	}
	return fmt.Errorf("%w: %w", err, wire.WithoutOutcome(l.mu.rejection.err))
}

// withdrawLocked takes a canceled call out of a batch that waits for disk space,
// and reports whether its records will certainly never be appended. The batch is
// rewritten by dropWithdrawnLocked before it is sent again.
func (l *lane) withdrawLocked(c *call) bool {
	inDoubt := slices.ContainsFunc(l.mu.flight, func(b *batch) bool { return b.flying || b.unknown })
	if inDoubt || !l.mu.recovering || !l.diskFullLocked() || c.share != nil && c.share.inDoubt {
		if c.share != nil {
			c.share.inDoubt = true
		}
		return false
	}
	b := c.batch
	if b.withdrawn == nil {
		b.withdrawn = make([]bool, len(b.calls))
	}
	b.withdrawn[c.place] = true
	b.count -= b.counts[c.place]
	b.size -= c.size
	l.p.room.give(c.size)
	return true
}

// dropWithdrawnLocked removes the records of withdrawn calls and closes the gaps
// they leave in the sequence.
func (l *lane) dropWithdrawnLocked(out []ending) []ending {
	if !slices.ContainsFunc(l.mu.flight, func(b *batch) bool { return b.withdrawn != nil }) {
		return out
	}
	if front := l.mu.flight[0]; front.numbered && l.mu.identity.id != 0 {
		l.renumberLocked(front.first)
	}
	for _, b := range slices.Clone(l.mu.flight) {
		switch {
		case b.withdrawn == nil:
		case b.count == 0:
			out = l.removeLocked(out, b, NoOffset, nil)
		default:
			if err := l.reencode(b); err != nil {
				return l.endLocked(out, err)
			}
		}
	}
	return out
}

// reencode encodes b without the records of its withdrawn calls.
func (l *lane) reencode(b *batch) error {
	builders := &l.p.m.builders
	builder, records := builders.get(l.p.m.cfg.Clock.Now()), builders.walk()
	defer builders.put(builder)
	defer builders.endWalk(records)
	old := Batch{b.data}
	records.Reset(old)
	for i, withdrawn := range b.withdrawn {
		for range b.counts[i] {
			if records.Next() && !withdrawn {
				builder.Append(records.Record())
			}
		}
		if withdrawn {
			b.counts[i] = 0
		}
	}
	b.data = builder.Build(BatchInfo{Incarnation: l.Incarnation, Codec: l.p.cfg.Codec, Producer: old.Producer()})
	b.withdrawn, b.given = nil, false
	return records.Err()
}
