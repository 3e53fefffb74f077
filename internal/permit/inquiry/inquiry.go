// Package inquiry lets a node learn what a list of rules says about a user as a whole.
//
// A node has only an Authorize function, whose denial does not say whether the user has other rules. A new question would not
// do: some functions deny all that they do not know, and others allow it. The node therefore asks an ordinary question with an
// [Inquiry] in its context, and auth.Rules fills that in, through whatever function wraps it.
package inquiry

import (
	"context"
	"sync/atomic"
)

// An Inquiry collects the findings of all lists of rules that one call of Authorize consults. It is safe for concurrent use.
type Inquiry struct {
	Consulted atomic.Bool // a list was asked
	Listed    atomic.Bool // it has a rule for the user
	Mirrors   atomic.Bool // one of these has the operation "mirror"
	Locked    atomic.Bool // a list has the operation "none" for the user
}

type key struct{}

// With returns a context that carries q.
func With(ctx context.Context, q *Inquiry) context.Context { return context.WithValue(ctx, key{}, q) }

// From returns the inquiry of a context, or nil.
func From(ctx context.Context) *Inquiry {
	if ctx == nil {
		return nil
	}
	q, _ := ctx.Value(key{}).(*Inquiry)
	return q
}
