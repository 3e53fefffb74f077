package netaddr

import (
	"context"
	"sync/atomic"
)

// A Bulk marks a call whose response may be large, and must not delay the responses of other calls.
type Bulk struct {
	// Flow is the series of reads that the call belongs to. It is nil if the size cannot be predicted, as for a long
	// poll that is expected to wait.
	Flow *Flow
	// UsuallySmall says that the call should rather travel with the others than wait for a new connection.
	UsuallySmall bool

	separated atomic.Bool
}

type bulkKey struct{}

// WithBulk returns a context for a call with the mark b. Use it for nothing else.
func WithBulk(ctx context.Context, b *Bulk) context.Context {
	return context.WithValue(ctx, bulkKey{}, b)
}

// BulkOf returns the mark of a call, or nil.
func BulkOf(ctx context.Context) *Bulk {
	b, _ := ctx.Value(bulkKey{}).(*Bulk)
	return b
}

// SeparateBulk is like BulkOf. By calling it, a transport promises that the responses of marked
// calls delay no others. A host's own transport cannot call it, unless it wraps one of the library's.
func SeparateBulk(ctx context.Context) *Bulk {
	b := BulkOf(ctx)
	if b != nil {
		b.separated.Store(true)
	}
	return b
}

// Separated reports whether a transport has called SeparateBulk for this mark.
func (b *Bulk) Separated() bool { return b.separated.Load() }
