package producer

import (
	"fmt"
	"math/bits"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/labeled"
	"github.com/stelelog/stele/internal/problem"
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

// reportLoss counts, logs and lists n records whose failure no caller receives.
func (pool *Pool) reportLoss(message, topic string, n int, cause error, fields ...zap.Field) {
	env := &pool.env
	env.Stats.Lost.Add(uint64(n))

	total, due := pool.losses.Get(labeled.Key{Topic: topic}).add(uint64(n), time.Now())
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
		p.pool.reportLoss("ProduceAsync failed and has no callback", topic, 1, err)
	}
}
