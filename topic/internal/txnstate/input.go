package txnstate

import (
	"context"

	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/groupstate"
)

// Package group sets these functions, which keeps them out of its API.
var (
	// HomeOf returns the coordinator and group of a *group.Consumer of a
	// *group.Service. If the consumer is nil, name selects the coordinator.
	HomeOf func(ctx context.Context, service, consumer any, name string) (home ext.Partition, group string, err error)
	// NewInput returns an empty Input for a *group.Consumer.
	NewInput func(consumer any) Input
)

// An Input is the records that one transaction consumed.
type Input interface {
	// Add adds a *group.Record, which must follow the last one of its partition.
	Add(record any) error
	// Ranges returns what to commit, unless that would skip or repeat a record or a
	// partition was revoked.
	Ranges() ([]groupstate.Range, error)
	// Committed tells the consumer that the ranges are stored.
	Committed()
	// Rewind makes the consumer deliver all uncommitted records again.
	Rewind()
	// Abandon gives up the partitions, so that their offsets are read anew.
	Abandon()
}
