package topic

import (
	"context"
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/access/archiving"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/internal/wire"
)

var (
	errNoPoint  = raftlog.Retry(errors.New("archive: the point has not been written yet"))
	errNoWriter = raftlog.Retry(errors.New("archive: no node writes the archive"))
)

// archiveHold returns the first offset of r that a continuous archive still needs, or ext.NoHold.
func (m *Manager) archiveHold(r *replica) storage.Offset {
	return max(m.archiving.Hold(ext.Partition{Incarnation: r.Incarnation, Index: r.Partition}), r.part.KnownStart())
}

// awaitArchived has the records of r below an offset archived now, so that a caller can remove them.
// If that takes more than a few seconds, it returns a refusal that names the archive.
func (m *Manager) awaitArchived(ctx context.Context, r *replica, before storage.Offset) error {
	if m.archiveHold(r) >= before {
		return nil
	}
	if s, err := m.archiving.State(); err == nil && s.Failure == "" {
		ctx, cancel := clock.WithTimeout(ctx, m.cfg.Clock, m.cfg.CallTimeout/2)
		defer cancel()
		_ = m.awaitPoint(ctx) // the hold shows the result
	}
	if held := m.archiveHold(r); held < before {
		return &ext.Refusal{Code: refusedHeld, Text: fmt.Sprintf("the archive holds partition %d from offset %d", r.Partition, held)}
	}
	return nil
}

// awaitPoint implements access.Topics.AwaitPoint.
func (m *Manager) awaitPoint(ctx context.Context) error {
	var ticket archiving.Ticket
	return request.ReadError(request.Retrier{Clock: m.cfg.Clock, Again: request.NotRefused, Life: m.life}.Do(ctx, func() error {
		s, err := m.archiving.State()
		switch {
		case err != nil:
		case !s.On() && !m.archiving.HasWriter():
			err = archiving.ErrOff
		case s.Claim == 0:
			err = errNoWriter
		default:
			ticket, err = m.archiving.Await(ctx, s, ticket)
		}
		switch {
		case err == nil && ticket.Done:
			return nil
		case s.On() && s.Failure != "":
			return fmt.Errorf("%w: %s", errNoPoint, s.Failure)
		case err == nil:
			return errNoPoint
		}
		return err
	}))
}

func (m *Manager) serveArchiving(ctx context.Context, req []byte) []byte {
	ctx, cancel := request.Bind(ctx, m.life)
	defer cancel()
	response, err := m.archiving.Serve(ctx, req)
	if err != nil {
		return request.EncodeError(err)
	}
	return append(wire.ResponseHead(len(response)), response...)
}
