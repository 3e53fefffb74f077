package netaddr

import (
	"context"
	"sync/atomic"
	"time"
)

// Marks is what a caller has put into the context of a call. transport.Needs explains the marks, and shows them to
// transports. The callers cannot import that package.
type Marks struct {
	Bulk                       *Bulk // nil unless the response may be large
	Redial, SingleUse, AnyName bool
	LongPoll                   bool
	Held                       bool                // see quiet.Hold
	OnRoundTrip                func(time.Duration) // may be nil
}

type marksKey struct{}

// MarksOf returns the marks of a call.
func MarksOf(ctx context.Context) Marks {
	marks, _ := ctx.Value(marksKey{}).(Marks)
	return marks
}

// Mark returns a context with the marks of ctx, as changed by set.
func Mark(ctx context.Context, set func(*Marks)) context.Context {
	marks := MarksOf(ctx)
	set(&marks)
	return context.WithValue(ctx, marksKey{}, marks)
}

// WithRedial sets Marks.Redial.
func WithRedial(ctx context.Context) context.Context {
	return Mark(ctx, func(m *Marks) { m.Redial = true })
}

// WithSingleUse sets Marks.SingleUse.
func WithSingleUse(ctx context.Context) context.Context {
	return Mark(ctx, func(m *Marks) { m.SingleUse = true })
}

// WithBulk returns a context for a call with the mark b. Use it for nothing else.
func WithBulk(ctx context.Context, b *Bulk) context.Context {
	return Mark(ctx, func(m *Marks) { m.Bulk = b })
}

// A Bulk marks a call whose response may be large, and must not delay the responses of other calls.
type Bulk struct {
	// Flow is the series of reads that the call belongs to. It is nil if the size cannot be predicted, as for a long
	// poll that is expected to wait.
	Flow *Flow
	// UsuallySmall says that the call should rather travel with the others than wait for a new connection.
	UsuallySmall bool
	// Separated is set by a transport that keeps such responses apart.
	Separated atomic.Bool
}
