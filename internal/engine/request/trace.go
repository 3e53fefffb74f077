package request

import (
	"context"
	"errors"

	"github.com/stelelog/stele/internal/engine/machine/messageid"
	"github.com/stelelog/stele/internal/engine/trace"
)

// Operation is topic.Operation.
type Operation = trace.Operation

// The names of operations.
const (
	OpProduce       = "produce"
	OpForward       = "forward"
	OpCommit        = "commit"
	OpFetch         = "fetch"
	OpCreateTopic   = "create topic"
	OpDeleteTopic   = "delete topic"
	OpUndeleteTopic = "undelete topic"
)

// Trace is topic.Trace. It may be nil.
type Trace func(ctx context.Context, op Operation) (context.Context, func(err error))

// Begin reports the start of an operation, and returns its context and end function.
func (t Trace) Begin(ctx context.Context, op Operation) (context.Context, func(error)) {
	if t == nil || ctx == nil {
		return ctx, Untraced
	}
	inside, end := t(ctx, op)
	if inside == nil {
		inside = ctx
	}
	if end == nil {
		return inside, Untraced
	}
	return inside, func(err error) { end(Failure(err)) }
}

// Failure returns the error of an attempt to append, or nil if that error is only the answer
// to a batch with message IDs.
func Failure(err error) error {
	if _, answered := errors.AsType[messageid.Results](err); answered {
		return nil
	}
	return err
}

func Untraced(error) {}

// WithValues returns a context that ends with ctx and also has the values of another.
func WithValues(ctx, values context.Context) context.Context { return withValues{ctx, values} }

type withValues struct {
	context.Context
	values context.Context
}

func (v withValues) Value(key any) any {
	if value := v.Context.Value(key); value != nil {
		return value
	}
	return v.values.Value(key)
}
