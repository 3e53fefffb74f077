package raftlog

import (
	"context"
	"errors"
	"fmt"
)

var (
	// ErrClosed is the error of calls to a closed host or group. It is returned with ErrRetry,
	// or with ErrOutcomeUnknown for proposals already in the log.
	ErrClosed = errors.New("the node, or its replica of the group, was closed")
	// ErrOverloaded rejects a proposal because the group or the node has too many unapplied
	// bytes. It is returned with ErrRetry.
	ErrOverloaded = errors.New("raftlog: overloaded: too many bytes are waiting to be applied")
	// ErrLeadershipLost fails the pending proposals of a leader that stepped down. It is
	// returned with ErrOutcomeUnknown, because the next leader may still commit them.
	ErrLeadershipLost = errors.New("raftlog: leadership lost")
	// ErrReplaced fails a proposal because another entry was committed at its index. It is
	// returned with ErrRetry.
	ErrReplaced = errors.New("raftlog: another entry was committed at the proposal's index")
	// ErrTransferFailed reports that the target of a transfer did not take over, and this
	// replica is still the leader. It is returned with ErrRetry.
	ErrTransferFailed = errors.New("raftlog: leadership transfer failed; this replica is still the leader")
	// ErrUnknownReplica reports that the store has no such replica. OpenGroup returns it, with
	// ErrRefused, if GroupOptions.Create is nil.
	ErrUnknownReplica = errors.New("raftlog: replica not found in the store")
	// ErrReplicaOpen reports that the replica, or another replica of its group, is already
	// open. OpenGroup returns it with ErrRefused.
	ErrReplicaOpen = errors.New("raftlog: replica is already open")
	// ErrSetAside reports that the replica was permanently closed by Host.SetAside. It is
	// returned with ErrRefused.
	ErrSetAside = errors.New("raftlog: the replica was permanently closed")
)

// NotLeaderError rejects a request that only the leader can serve. The request had no effect,
// and the error matches ErrRetry.
type NotLeaderError struct {
	Group  GroupID
	Leader ReplicaID // 0 if unknown
	Node   NodeID    // the leader's node; 0 if unknown
}

func (e *NotLeaderError) Error() string {
	if e.Leader == 0 {
		return fmt.Sprintf("raftlog: %v has no known leader", e.Group)
	}
	return fmt.Sprintf("raftlog: the leader of %v is %v on %v", e.Group, e.Leader, e.Node)
}

// Unwrap returns ErrRetry.
func (e *NotLeaderError) Unwrap() error { return ErrRetry }

// TooLargeError rejects a proposal larger than MaxProposalBytes. It is returned with
// ErrRefused.
type TooLargeError struct{ Size, Max int } // bytes

func (e *TooLargeError) Error() string {
	return fmt.Sprintf("raftlog: proposal of %d bytes exceeds the maximum of %d", e.Size, e.Max)
}

// GroupFailedError reports that a group has stopped on this node, because raft or the state
// machine panicked or returned an error, or the log could not be written. Other groups and
// other replicas are unaffected. It is returned with ErrRetry, or with ErrOutcomeUnknown for
// proposals already in the log.
type GroupFailedError struct {
	Group   GroupID
	Replica ReplicaID
	Cause   error
}

func (e *GroupFailedError) Error() string {
	return fmt.Sprintf("raftlog: %v of %v failed: %v", e.Replica, e.Group, e.Cause)
}

func (e *GroupFailedError) Unwrap() error { return e.Cause }

// HostFailedError reports that the whole host has stopped, for example because the journal or
// the checkpoint table could not be written. The host acknowledges nothing more, and the node
// must be restarted to recover from disk. It is returned with ErrRetry, or with
// ErrOutcomeUnknown for proposals already in a log.
type HostFailedError struct{ Cause error }

func (e *HostFailedError) Error() string {
	return fmt.Sprintf("raftlog: the node stopped: %v", e.Cause)
}

func (e *HostFailedError) Unwrap() error { return e.Cause }

// ConfigError reports an invalid configuration field.
type ConfigError struct {
	Field string
	Value any
	Want  string
}

func (e *ConfigError) Error() string {
	return fmt.Sprintf("raftlog: Config.%s is %v: want %s", e.Field, e.Value, e.Want)
}

// Outcome classifies an error by whether the failed operation took effect.
type Outcome uint8

const (
	// OutcomeUnknown means that the operation may have taken effect, or still may. It is also
	// the outcome of unclassified errors.
	OutcomeUnknown Outcome = iota
	// OutcomeRetry means that the operation had no effect, and may succeed later or on another
	// node.
	OutcomeRetry
	// OutcomeRefused means that the operation had no effect, and retrying will not help.
	OutcomeRefused
)

func (o Outcome) String() string {
	switch o {
	case OutcomeRetry:
		return "retry"
	case OutcomeRefused:
		return "refused"
	default:
		return "unknown"
	}
}

// These errors represent the three outcomes. Every error returned to a caller matches exactly
// one of them with errors.Is. An error from Retry, Refused or Unknown matches only that
// outcome, regardless of what it wraps. Wrap joined errors with one of those functions to give
// them a single outcome.
var (
	ErrOutcomeUnknown = errors.New("outcome unknown: it may have happened")
	ErrRetry          = errors.New("nothing happened: retry")
	ErrRefused        = errors.New("refused")
)

// OutcomeOf returns the outcome of err, which must not be nil.
func OutcomeOf(err error) Outcome {
	switch {
	case errors.Is(err, ErrOutcomeUnknown):
		return OutcomeUnknown
	case errors.Is(err, ErrRetry):
		return OutcomeRetry
	case errors.Is(err, ErrRefused):
		return OutcomeRefused
	default:
		return OutcomeUnknown
	}
}

// Retry wraps err, replacing its outcome with OutcomeRetry.
func Retry(err error) error { return withOutcome(err, ErrRetry) }

// Refused wraps err, replacing its outcome with OutcomeRefused.
func Refused(err error) error { return withOutcome(err, ErrRefused) }

// Unknown wraps err, replacing its outcome with OutcomeUnknown.
func Unknown(err error) error { return withOutcome(err, ErrOutcomeUnknown) }

// UnknownCause returns the error for a call that was interrupted by ctx and may have taken
// effect. It matches ErrOutcomeUnknown, ctx.Err() and the cause of ctx.
func UnknownCause(ctx context.Context) error {
	err := ctx.Err()
	if cause := context.Cause(ctx); !errors.Is(cause, err) {
		err = errors.Join(err, cause)
	}
	return Unknown(err)
}

// outcomeError adds an outcome to an error. It has the error's text and matches everything that
// the error matches, except other outcomes.
type outcomeError struct {
	error
	outcome error
}

func withOutcome(err, outcome error) error { return outcomeError{err, outcome} }

// Is reports whether target is the outcome of e.
func (e outcomeError) Is(target error) bool { return target == e.outcome }

// Unwrap returns the wrapped error with its outcomes hidden.
func (e outcomeError) Unwrap() error { return hiddenOutcome{e.error} }

// hiddenOutcome matches everything that its error matches, except outcomes. It has no Unwrap
// method, which would expose them.
type hiddenOutcome struct{ error }

func (e hiddenOutcome) Is(target error) bool {
	switch target {
	case ErrOutcomeUnknown, ErrRetry, ErrRefused:
		return false
	}
	return errors.Is(e.error, target)
}

func (e hiddenOutcome) As(target any) bool { return errors.As(e.error, target) }
