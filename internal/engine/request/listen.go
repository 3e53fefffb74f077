package request

import "context"

type listenKey struct{}

// WithListening marks the small calls that keep a lease or a session alive. If an attempt of such a call times out, the
// node still listens for its response. A late response shows that the leader was only delayed, so the next attempt
// returns to it at once.
func WithListening(ctx context.Context) context.Context {
	return context.WithValue(ctx, listenKey{}, true)
}

// IsListening reports whether ctx derives from a result of WithListening.
func IsListening(ctx context.Context) bool { return ctx.Value(listenKey{}) != nil }
