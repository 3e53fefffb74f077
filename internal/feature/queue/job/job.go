// Package job holds what the values of package topic/queue hide from users, and the engine's queues need.
package job

import (
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/deliver/ident"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/invalid"
)

const (
	// MaxWait bounds every lease, delay and timeout of a queue.
	MaxWait = 7 * 24 * time.Hour
	// DefaultDrain is the default of queue.WorkConfig.Drain.
	DefaultDrain = 10 * time.Second
)

// CheckWait returns an error unless the duration in a field is from least to MaxWait.
func CheckWait(field string, d, least time.Duration) error {
	if d < least || d > MaxWait {
		return invalid.Field(field, d, fmt.Sprintf("%v to 7 days", least))
	}
	return nil
}

// Timing holds the settings that a worker needs. They come with each lease, so that
// a change reaches running workers.
type Timing struct{ Visibility, RetryDelay, MaxRetryDelay, Timeout queuestate.Millis }

// Terms are what a worker knows about the lease of a message.
type Terms struct {
	Timing  Timing    // zero if the leader sent none
	Asked   time.Time // monotonic; when the request for the lease was sent
	Caution queuestate.Caution
	// Exclusive says that the end of this job can let another start.
	Exclusive bool

	// These let a store mark the job as handled; see ident.Delivery.
	Source  *ident.Source
	Origins *ident.Origins
	Attempt *ident.Attempt
	Returns *Returns
}

// A Receipt underlies queue.Receipt. Its fields are unexported, because they would be those of that type too.
type Receipt struct {
	partition ext.Partition
	item      queuestate.Item
}

// NewReceipt returns the receipt of a leased item in a partition.
func NewReceipt(p ext.Partition, item queuestate.Item) Receipt { return Receipt{p, item} }

// Partition returns the partition of the leased record.
func (r Receipt) Partition() ext.Partition { return r.partition }

// Item returns the record's offset and its lease.
func (r Receipt) Item() queuestate.Item { return r.item }
