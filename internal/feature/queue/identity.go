package queue

import (
	"sync"

	"github.com/stelelog/stele/internal/feature/deliver/ident"
	"github.com/stelelog/stele/internal/feature/queue/job"
)

// sources has the ident.Source of each partition from which a handle has leased jobs.
type sources struct {
	mu          sync.Mutex
	byPartition map[uint32]*ident.Source
}

// sourceOf returns the source of the job with a receipt.
func (q *Queue) sourceOf(r job.Receipt) *ident.Source {
	q.sources.mu.Lock()
	defer q.sources.mu.Unlock()

	epoch := r.Item().Lease.Epoch
	if known := q.sources.byPartition[r.Partition().Index]; known != nil && known.Epoch == epoch {
		return known
	}

	source := &ident.Source{
		Reader:    ident.NewReader(ident.Queue, q.settings.Name, q.home.Incarnation, q.topic),
		Partition: r.Partition(),
		Epoch:     epoch,
		Host:      q.service.host,
	}
	if q.sources.byPartition == nil {
		q.sources.byPartition = map[uint32]*ident.Source{}
	}
	q.sources.byPartition[r.Partition().Index] = source
	return source
}

// identify completes the terms of the jobs of one lease, so that a store can mark them as handled.
func (q *Queue) identify(messages []Message) {
	if len(messages) == 0 {
		return
	}

	source := q.sourceOf(job.Receipt(messages[0].Receipt))
	attempts := make([]ident.Attempt, len(messages))
	for i := range messages {
		m := &messages[i]
		terms := termsOf(m)
		terms.Source = source
		terms.Attempt = &attempts[i]
		terms.Returns = &q.service.returns

		if terms.Origins = ident.ReadOrigins(m.Headers, source.Reader); terms.Origins != nil {
			ident.Hide(&m.Record)
		}
	}
}
