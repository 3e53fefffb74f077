// Package request holds what every call of package topic needs: cancellation, the wording
// of errors, their wire format, and tracing.
package request

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/record"
)

// Interrupted returns an error if ctx is nil, or if ctx or lifetime has ended.
func Interrupted(ctx, lifetime context.Context) error {
	switch {
	case ctx == nil:
		return record.ErrNoContext
	case lifetime.Err() != nil:
		return raftlog.Retry(ext.Ended(lifetime))
	case ctx.Err() != nil:
		return raftlog.Retry(ctx.Err())
	}
	return nil
}

// Bind returns a context that also ends when lifetime does, with the cause ext.Ended(lifetime).
func Bind(ctx, lifetime context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(lifetime, func() { cancel(ext.Ended(lifetime)) })
	return ctx, func() { stop(); cancel(nil) }
}

// MapClosed replaces context.Canceled with ErrClosed if ctx, which comes from Bind, ended
// because its lifetime context did.
func MapClosed(ctx context.Context, err error) error {
	switch {
	case !errors.Is(err, context.Canceled) || !errors.Is(context.Cause(ctx), record.ErrClosed):
		return err
	case raftlog.OutcomeOf(err) == raftlog.OutcomeUnknown:
		return raftlog.Unknown(ext.Ended(ctx))
	}
	return raftlog.Retry(ext.Ended(ctx))
}

// Explain applies MapClosed to err and prefixes it with the operation. It returns nil for nil.
func Explain(ctx context.Context, err error, format string, args ...any) error {
	if err == nil {
		return nil
	}
	return &CallError{fmt.Sprintf(format, args...), MapClosed(ctx, err)}
}

// A CallError wraps an error with the operation that failed.
type CallError struct {
	what string
	err  error
}

// Wrap returns a *CallError that prefixes err with what.
func Wrap(what string, err error) error { return &CallError{what, err} }

func (e *CallError) Error() string {
	what := e.what + ": " // err may already have this prefix
	return "topic: " + what + strings.TrimPrefix(wire.ErrorText(e.err), what)
}

func (e *CallError) Unwrap() error { return e.err }

// WithReason appends the text of the last attempt's error to the error that ended the retries.
func WithReason(end, last error) error {
	if last == nil {
		return end
	}
	return fmt.Errorf("%w (%s)", end, wire.ErrorText(last))
}

// ReadError changes an unknown outcome to Retry, since a read has no effect.
func ReadError(err error) error {
	if err == nil || raftlog.OutcomeOf(err) != raftlog.OutcomeUnknown {
		return err
	}
	return raftlog.Retry(wire.WithoutOutcome(err))
}

// IsUnknown reports whether err is an error with an unknown outcome.
func IsUnknown(err error) bool {
	return err != nil && raftlog.OutcomeOf(err) == raftlog.OutcomeUnknown
}

// ErrUndeleting reports that a soft-deleted topic is being undeleted, or that this node has
// not yet learned that it was.
var ErrUndeleting = raftlog.Retry(errors.New("topic: the topic is being undeleted"))

// CheckPartition returns a *NoPartitionError, or nil.
func CheckPartition(t *metastore.Topic, partition uint32) error {
	if n := uint32(len(t.Partitions)); partition >= n {
		return &record.NoPartitionError{Topic: t.Name, Partition: partition, Partitions: n}
	}
	return nil
}

func Rand() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	return binary.LittleEndian.Uint64(b[:])
}
