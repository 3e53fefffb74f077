package status

import (
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/health/labeled"
)

// Handled counts the results of a node's handlers for one topic of a consumer group.
type Handled struct{ Processed, Failed, DeadLettered atomic.Uint64 }

// QueueLoads describes each queue in the partitions that a node leads.
type QueueLoads struct {
	Jobs     map[labeled.Key]Jobs
	Finished map[labeled.Key]*Finished
}

// Jobs counts the unfinished jobs of a queue. Depth includes the other counts.
type Jobs struct {
	Depth, Leased, Delayed, Failed uint64
	OldestAge                      time.Duration
}

// Plus returns the jobs of two partitions or queues together.
func (a Jobs) Plus(b Jobs) Jobs {
	return Jobs{a.Depth + b.Depth, a.Leased + b.Leased, a.Delayed + b.Delayed, a.Failed + b.Failed, max(a.OldestAge, b.OldestAge)}
}

// Finished counts the jobs of a queue that ended while the node led their partition.
type Finished struct {
	Acked, DeadLettered, Discarded, Removed atomic.Uint64
	// LettersRemoved counts the dead letters that were removed from their topic while they waited.
	LettersRemoved atomic.Uint64
	// InvalidPriorities counts the jobs whose priority was not a number from 1 to 5, when the node read them.
	InvalidPriorities atomic.Uint64
}
