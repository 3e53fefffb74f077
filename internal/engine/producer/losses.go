package producer

import (
	"fmt"
	"math/bits"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/health/labeled"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/raftlog"
)

// lossReportInterval is the pause after which a topic's next loss is reported, whatever its total is.
const lossReportInterval = 10 * time.Second

// losses counts the records of one topic whose failure no caller has received. It belongs to the pool,
// because a program may create a producer for each request.
type losses struct {
	mu       sync.Mutex
	total    uint64
	reported time.Time
}

// add counts n records. A report is due each time that the total doubles, and after lossReportInterval.
func (l *losses) add(n uint64, now time.Time) (total uint64, due bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	due = bits.Len64(l.total+n) > bits.Len64(l.total) || now.Sub(l.reported) >= lossReportInterval
	l.total += n
	if due {
		l.reported = now
	}
	return l.total, due
}

// unreported holds the failures of one producer that no callback has received, until Flush or Close returns them.
type unreported struct {
	mu      sync.Mutex
	records int
	topic   string // of the first failure
	cause   error  // the first failure
}

func (u *unreported) add(topic string, n int, cause error) {
	u.mu.Lock()
	defer u.mu.Unlock()

	if u.records == 0 {
		u.topic = topic
		u.cause = cause
	}
	u.records += n
}

// peek returns an error that describes the failures, or nil if there are none.
func (u *unreported) peek() error {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.errLocked()
}

// take is like peek, but also forgets the failures.
func (u *unreported) take() error {
	u.mu.Lock()
	defer u.mu.Unlock()

	err := u.errLocked()
	u.records = 0
	u.cause = nil
	return err
}

func (u *unreported) errLocked() error {
	if u.records == 0 {
		return nil
	}

	// Other records may have been written, so neither Retry nor Refused would be true.
	return raftlog.Unknown(fmt.Errorf("topic: %d record(s) failed and no callback received the error; the first was for %q: %w",
		u.records, u.topic, wire.WithoutOutcome(u.cause)))
}

// reportLoss counts, logs and lists n records whose failure no caller receives, and keeps it for Flush and Close.
func (p *Producer) reportLoss(message, topic string, n int, cause error, fields ...zap.Field) {
	p.unreported.add(topic, n, cause)

	env := p.env
	env.Stats.Lost.Add(uint64(n))

	total, due := p.pool.losses.Get(labeled.Key{Topic: topic}).add(uint64(n), time.Now())
	if !due {
		return
	}

	subject := problem.Subject{Node: env.Problems.Node(), Topic: topic}
	env.Problems.Note(problem.RecordsDropped, subject, fmt.Sprintf("%s: %v", message, cause))
	env.Logger.Warn(message, append(fields, zap.String("topic", topic), zap.Uint64("total", total), zap.Error(cause))...)
}

// withoutCallback takes the result of an asynchronous call that has no callback.
func (p *Producer) withoutCallback(topic string, err error) {
	if err != nil {
		p.reportLoss("ProduceAsync failed and has no callback", topic, 1, err)
	}
}
