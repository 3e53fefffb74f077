package netaddr

import "context"

type redialKey struct{}

// WithRedial marks a call to an address that may stand for several nodes, such as a DNS name or a
// load balancer. The TCP transport gives such a call a connection of its own, because a cached one
// would always reach the same node. Other transports may ignore the mark.
func WithRedial(ctx context.Context) context.Context {
	return context.WithValue(ctx, redialKey{}, true)
}

// WantsRedial reports whether ctx derives from a result of WithRedial.
func WantsRedial(ctx context.Context) bool { return ctx.Value(redialKey{}) != nil }

type singleUseKey struct{}

// WithSingleUse makes a call that wants a redial do without the connection that the transport keeps after a slow dial.
// The call may then reach another node. Its connection ends with it, and so does a response that the caller has abandoned.
func WithSingleUse(ctx context.Context) context.Context {
	return context.WithValue(ctx, singleUseKey{}, true)
}

// IsSingleUse reports whether ctx derives from a result of WithSingleUse.
func IsSingleUse(ctx context.Context) bool { return ctx.Value(singleUseKey{}) != nil }

type anyNameKey struct{}

// WithAnyName is like WithRedial, and also lets the call reach a node other than the one expected at its address. That
// node must still prove that it belongs to the cluster.
func WithAnyName(ctx context.Context) context.Context {
	return context.WithValue(WithRedial(ctx), anyNameKey{}, true)
}

// AllowsAnyName reports whether ctx derives from a result of WithAnyName.
func AllowsAnyName(ctx context.Context) bool { return ctx.Value(anyNameKey{}) != nil }
