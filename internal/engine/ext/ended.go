package ext

import (
	"context"
	"errors"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/record"
)

// Stopped returns the cause with which the node's lifetime context (Env.Life) is canceled when the
// node is removed or fails. It matches ErrClosed and the errors passed in. Its outcome is Retry, on
// another node.
func Stopped(reason error, also ...error) error {
	return raftlog.Retry(&stoppedError{reason, append(also, record.ErrClosed, reason)})
}

type stoppedError struct {
	reason  error
	matches []error
}

func (e *stoppedError) Error() string   { return "the node has stopped: " + e.reason.Error() }
func (e *stoppedError) Unwrap() []error { return e.matches }

// Ended returns the error for a call that was interrupted by the end of lifetime, which is the node's
// lifetime context (Env.Life) or derived from it. It matches ErrClosed, and the reason if the node
// was removed or has failed. The caller adds the outcome (Retry or Unknown).
func Ended(lifetime context.Context) error {
	if e, ok := errors.AsType[*stoppedError](context.Cause(lifetime)); ok {
		return e
	}
	return record.ErrClosed
}
