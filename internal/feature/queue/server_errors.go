package queue

import (
	"slices"
	"sync"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/storage"
)

// keptErrors is how many of the latest failures a node remembers at least. It holds up to twice as
// many, each of up to queuestate.MaxCause bytes.
const keptErrors = 4096

// maxFailedNodes is how many of the nodes where a job has failed are remembered.
const maxFailedNodes = 8

// lastErrors remembers why and where jobs have failed. Its texts stand in for the state before cluster
// version 12, and when that has no room for more errors. It is safe for concurrent use.
type lastErrors struct {
	mu           sync.Mutex
	newer, older map[failedJob]failures
}

// failures describes the failed attempts of a job.
type failures struct {
	text  string           // the last error that a worker has given
	nodes []storage.NodeID // the latest last; never modified
}

// on returns f after one more failure on a node.
func (f failures) on(node storage.NodeID) failures {
	nodes := slices.DeleteFunc(slices.Clone(f.nodes), func(n storage.NodeID) bool { return n == node })
	nodes = append(nodes, node)
	return failures{f.text, nodes[max(len(nodes)-maxFailedNodes, 0):]}
}

// A failedJob names a job within one term, because another leader may have seen later failures.
type failedJob struct {
	partition ext.Partition
	term      storage.Term
	queue     queuestate.Token
	offset    storage.Offset
}

func (l *lastErrors) set(job failedJob, f failures) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.newer == nil || len(l.newer) >= keptErrors {
		l.older = l.newer
		l.newer = map[failedJob]failures{}
	}
	l.newer[job] = f
}

func (l *lastErrors) get(job failedJob) failures {
	l.mu.Lock()
	defer l.mu.Unlock()
	if f, ok := l.newer[job]; ok {
		return f
	}
	return l.older[job]
}

func (s *server) failedJob(queue queuestate.Token, offset storage.Offset) failedJob {
	return failedJob{s.leader.Partition(), s.leader.Term(), queue, offset}
}

// rememberNode notes the node of a Nack for its jobs. It precedes the command, because a job may be
// offered again as soon as that is applied.
func (s *server) rememberNode(r *request) {
	for i := 0; r.op.Kind == queuestate.Nack && i < len(r.op.Items); i++ {
		job := s.failedJob(r.op.Queue, r.op.Items[i].Offset)
		s.lastErrors.set(job, s.lastErrors.get(job).on(r.node))
	}
}

// rememberError notes the cause of a committed operation for the jobs that it returned to their queue.
func (s *server) rememberError(op *queuestate.Op, verdicts []byte) {
	if op.Kind != queuestate.Nack || op.Cause == "" {
		return
	}
	for i, v := range verdicts {
		if v == queuestate.Valid {
			job := s.failedJob(op.Queue, op.Items[i].Offset)
			s.lastErrors.set(job, failures{op.Cause, s.lastErrors.get(job).nodes})
		}
	}
}
