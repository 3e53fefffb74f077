package transport

import (
	"sync"
	"time"

	"go.uber.org/zap"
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

	mu     sync.Mutex
	logged map[string]time.Time
	full   time.Time // when the overflow warning was last logged
}

func newRefusalLog(log *zap.Logger) *refusalLog {
	return &refusalLog{log: log, logged: make(map[string]time.Time)}
}

// note logs a warning unless one was logged for peer in the last minute. peer is the host of an
// inbound connection or the address of an outbound one.
func (l *refusalLog) note(peer, message string, fields ...zap.Field) {
	if l.due(peer) {
		l.log.Warn(message, append(fields, zap.String("peer", peer))...)
	}
}

func (l *refusalLog) due(peer string) bool {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()

	if last, ok := l.logged[peer]; ok && now.Sub(last) < refusalLogEvery {
		return false
	}
	if len(l.logged) >= maxRefusalPeers && !l.evictLocked(now) {
		return false
	}
	l.logged[peer] = now
	return true
}

// evictLocked removes expired entries and reports whether there is space. If not, it logs a
// warning and skips the scan for a minute.
func (l *refusalLog) evictLocked(now time.Time) bool {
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
