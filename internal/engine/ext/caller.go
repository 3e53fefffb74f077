package ext

import (
	"context"

	"github.com/stelelog/stele/storage"
)

type callerKey struct{}

// WithCaller returns the context of a request from another member or a client.
func WithCaller(ctx context.Context, from storage.NodeID) context.Context {
	return context.WithValue(ctx, callerKey{}, from)
}

// CallerOf returns the node that has sent a request to a Server, or 0 if that is the server's own.
func CallerOf(ctx context.Context) storage.NodeID {
	from, _ := ctx.Value(callerKey{}).(storage.NodeID)
	return from
}
