package topic

import (
	"context"
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/internal/wire"
)

// begin returns why a call is not to begin, nil if it may: the manager was
// closed or the caller's context has ended or is nil, and nothing happened.
func (m *Manager) begin(ctx context.Context) error { return request.Interrupted(ctx, m.life) }

// whileOpen is a context that also ends when the manager is closed. The error is
// that of begin.
func (m *Manager) whileOpen(ctx context.Context) (context.Context, context.CancelFunc, error) {
	if err := m.begin(ctx); err != nil {
		return ctx, func() {}, err
	}
	ctx, cancel := request.Bind(ctx, m.life)
	return ctx, cancel, nil
}

// perform calls f with the context of whileOpen, and explains its error.
func (m *Manager) perform(ctx context.Context, f func(context.Context) error, format string, args ...any) error {
	ctx, cancel, err := m.whileOpen(ctx)
	defer cancel()
	if err == nil {
		err = f(ctx)
	}
	return request.Explain(ctx, err, format, args...)
}

// barrier is metastore.Store.Barrier, and says so where it waited in vain for a
// leader.
func (m *Manager) barrier(ctx context.Context) error {
	return m.readOf(ctx, m.cfg.Meta.Barrier(ctx))
}

// find is metastore.Store.FindTopic, and tells a name that no topic can have,
// like the creation does, from one that none has.
func (m *Manager) find(ctx context.Context, name string) (metastore.Topic, error) {
	if storage.ValidateName(name) != nil {
		return metastore.Topic{}, &metastore.InvalidError{Field: "Topic.Name", Value: fmt.Sprintf("%.80q", name), Allowed: allowedName}
	}
	t, err := m.cfg.Meta.FindTopic(ctx, name)
	return t, m.readOf(ctx, err)
}

const allowedName = "1 to 179 of A-Z a-z 0-9 . _ -, and neither . nor .."

// readOf says of the error of a linearizable read that there was no leader.
func (m *Manager) readOf(ctx context.Context, err error) error {
	if err == nil || ctx.Err() != nil || raftlog.OutcomeOf(err) != raftlog.OutcomeRetry || errors.Is(err, raftlog.ErrClosed) {
		return err
	}
	if leader, _ := m.cfg.Meta.Leader(); leader == 0 {
		return fmt.Errorf("%w: %s", metastore.ErrUnavailable, wire.NoMetadataLeader)
	}
	return err
}

// caughtUp waits until this node knows which topics there are, no longer than
// CallTimeout.
func (m *Manager) caughtUp(ctx context.Context) error {
	select {
	case <-m.cfg.Meta.CaughtUp():
		return nil
	default:
	}
	bounded, cancel := clock.WithTimeout(ctx, m.cfg.Clock, m.cfg.CallTimeout)
	defer cancel()
	select {
	case <-m.cfg.Meta.CaughtUp():
		return nil
	case <-bounded.Done():
	}
	err := ctx.Err()
	if err == nil {
		err = context.Cause(bounded)
	}
	return raftlog.Retry(fmt.Errorf("%w: %s: %w", metastore.ErrUnavailable, m.cfg.Meta.CatchingUp(), err))
}
