package queue

import (
	"sync"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/storage"
)

// keptErrors is how many of the latest failures a node remembers at least. It holds up to twice as
// many, each of up to queuestate.MaxCause bytes.
const keptErrors = 4096

// lastErrors remembers why jobs are retried. It stands in for the state before cluster version 12,
// and when that has no room for more errors. It is safe for concurrent use.
type lastErrors struct {
	mu           sync.Mutex
	newer, older map[failedJob]string
}

// A failedJob names a job within one term, because another leader may have seen later failures.
type failedJob struct {
	partition ext.Partition
	term      storage.Term
	queue     queuestate.Token
	offset    storage.Offset
}

func (l *lastErrors) set(job failedJob, text string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.newer == nil || len(l.newer) >= keptErrors {
		l.older = l.newer
		l.newer = map[failedJob]string{}
	}
	l.newer[job] = text
}

func (l *lastErrors) get(job failedJob) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	if text, ok := l.newer[job]; ok {
		return text
	}
	return l.older[job]
}

func (s *server) failedJob(queue queuestate.Token, offset storage.Offset) failedJob {
	return failedJob{s.leader.Partition(), s.leader.Term(), queue, offset}
}

// rememberError notes the cause of a committed operation for the jobs that it returned to their queue.
func (s *server) rememberError(op *queuestate.Op, verdicts []byte) {
	if op.Kind != queuestate.Nack || op.Cause == "" {
		return
	}
	for i, v := range verdicts {
		if v == queuestate.Valid {
			s.lastErrors.set(s.failedJob(op.Queue, op.Items[i].Offset), op.Cause)
		}
	}
}
