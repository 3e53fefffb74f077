package transport

import (
	"context"
	"fmt"
	"runtime/debug"

	"go.uber.org/zap"
)

// panicError is a recovered panic from a handler.
type panicError struct{ value any }

func (e *panicError) Error() string     { return fmt.Sprintf("handler panicked: %v", e.value) }
func (e *panicError) ErrorCode() string { return "panic" }

// guarded calls a Handler and recovers its panics.
type guarded struct {
	h   Handler
	log *zap.Logger
}

func (g guarded) recovered(what string, err *error) {
	if v := recover(); v != nil {
		*err = &panicError{v}
		g.log.Error("handler panicked", zap.String("in", what), zap.Any("panic", v), zap.ByteString("stack", debug.Stack()))
	}
}

func (g guarded) frame(from Peer, class Class, frame []byte) (err error) {
	defer g.recovered("frame", &err)
	g.h.HandleFrame(from, class, frame)
	return nil
}

func (g guarded) call(ctx context.Context, from Peer, method string, req []byte) (resp []byte, err error) {
	defer g.recovered(method, &err)
	return g.h.HandleCall(ctx, from, method, req)
}

func (g guarded) stream(ctx context.Context, from Peer, method string, s Stream) (err error) {
	defer g.recovered(method, &err)
	return g.h.HandleStream(ctx, from, method, s)
}
