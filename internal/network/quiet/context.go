package quiet

import (
	"context"

	"github.com/stelelog/stele/internal/network/netaddr"
)

type (
	wantedKey     struct{}
	connectionKey struct{}
)

// Want returns a context with which stele.Connect starts a client whose Mode has the depth Deep.
func Want(ctx context.Context) context.Context { return context.WithValue(ctx, wantedKey{}, true) }

// IsWanted reports whether ctx derives from a result of Want.
func IsWanted(ctx context.Context) bool { return ctx.Value(wantedKey{}) != nil }

// LongPoll marks a call that is meant to wait, and so is no reason to wake the client.
func LongPoll(ctx context.Context) context.Context {
	return netaddr.Mark(ctx, func(m *netaddr.Marks) { m.LongPoll = true })
}

// Hold marks a long poll that the member may keep for HoldFor. Use it only while the client's depth is Light.
func Hold(ctx context.Context) context.Context {
	return netaddr.Mark(LongPoll(ctx), func(m *netaddr.Marks) { m.Held = true })
}

// A Connection is the member's end of a client's connection.
type Connection interface {
	// IsQuiet reports whether the connection is open, and its client has asked for quiet.
	IsQuiet() bool
}

// WithConnection returns the context for the handlers of the calls that arrive on c.
func WithConnection(ctx context.Context, c Connection) context.Context {
	return context.WithValue(ctx, connectionKey{}, c)
}

// ConnectionOf returns the connection on which a handler's call has arrived, or nil if the transport does not tell.
func ConnectionOf(ctx context.Context) Connection {
	c, _ := ctx.Value(connectionKey{}).(Connection)
	return c
}
