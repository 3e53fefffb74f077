package kafka

import (
	"net"
	"sync"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// Clients decide how often there is something to log, so each message is limited. A client that keeps failing uses
// up that limit by itself. Therefore the first failure of each source and cause is logged in addition.
const (
	logInterval = time.Minute
	// maxRepeats is how often a message is logged in a logInterval, apart from first failures.
	maxRepeats = 10
	// maxSources and maxCauses bound the first failures in a logInterval. maxCauses applies to each source.
	maxSources = 100
	maxCauses  = 3
)

// A failureLog chooses the logger for a failure that a client can repeat. It is safe for concurrent use.
type failureLog struct {
	unlimited *zap.Logger
	limited   *zap.Logger // to maxRepeats

	mu struct {
		sync.Mutex
		since  time.Time
		causes map[string]map[string]bool // that have been logged since then, by source
	}
}

func newFailureLog(log *zap.Logger) *failureLog {
	limit := func(c zapcore.Core) zapcore.Core { return zapcore.NewSamplerWithOptions(c, logInterval, maxRepeats, 0) }
	return &failureLog{
		unlimited: log,
		limited:   log.WithOptions(zap.WrapCore(limit)),
	}
}

// ofClient is like of, with the client's host as the source. Its port changes with each connection.
func (l *failureLog) ofClient(client net.Addr, cause string) *zap.Logger {
	var host string
	if client != nil {
		host, _, _ = net.SplitHostPort(client.String()) // addresses without a host count as one source
	}
	return l.of(host, cause)
}

// of returns the logger for one failure of a source, such as a consumer group.
func (l *failureLog) of(source, cause string) *zap.Logger {
	l.mu.Lock()
	defer l.mu.Unlock()

	if now := time.Now(); now.Sub(l.mu.since) >= logInterval {
		l.mu.since = now
		l.mu.causes = map[string]map[string]bool{}
	}

	causes := l.mu.causes[source]
	if causes == nil && len(l.mu.causes) < maxSources {
		causes = map[string]bool{}
		l.mu.causes[source] = causes
	}
	if causes == nil || causes[cause] || len(causes) == maxCauses {
		return l.limited
	}

	causes[cause] = true
	return l.unlimited
}
