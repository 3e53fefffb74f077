package transport

import (
	"context"
	"fmt"
	"runtime/debug"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
)

const (
	refusalLogEvery = time.Minute
	// maxRefusalPeers bounds the memory that unauthenticated peers can consume. Further peers
	// are rejected without being logged.
	maxRefusalPeers = 1024
)

// refusalLog logs at most one line per peer per minute.
type refusalLog struct {
	log *zap.Logger
	clk clock.Clock

	mu     sync.Mutex
	logged map[string]time.Time
	full   time.Time // when the overflow warning was last logged
}

func newRefusalLog(log *zap.Logger, clk clock.Clock) *refusalLog {
	return &refusalLog{log: log, clk: clk, logged: make(map[string]time.Time)}
}

// note logs a warning unless one was logged for peer in the last minute. peer is the host of an
// inbound connection or the address of an outbound one.
func (l *refusalLog) note(peer, message string, fields ...zap.Field) {
	if l.due(peer) {
		l.log.Warn(message, append(fields, zap.String("peer", peer))...)
	}
}

func (l *refusalLog) due(peer string) bool {
	now := l.clk.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if last, ok := l.logged[peer]; ok && now.Sub(last) < refusalLogEvery {
		return false
	}
	if len(l.logged) >= maxRefusalPeers && !l.makeRoomLocked(now) {
		return false
	}
	l.logged[peer] = now
	return true
}

// evictLocked removes expired entries and reports whether there is space. If not, it logs a
// warning and skips the scan for a minute.
func (l *refusalLog) makeRoomLocked(now time.Time) bool {
	if now.Sub(l.full) < refusalLogEvery {
		return false
	}
	for p, last := range l.logged {
		if now.Sub(last) >= refusalLogEvery {
			delete(l.logged, p)
		}
	}
	if len(l.logged) < maxRefusalPeers {
		return true
	}
	l.full = now
	l.log.Warn("too many refused peers to log individually", zap.Int("logged", maxRefusalPeers))
	return false
}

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
