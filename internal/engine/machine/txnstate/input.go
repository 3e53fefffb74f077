package txnstate

import (
	"github.com/stelelog/stele/internal/engine/machine/groupstate"
)

// An Input is the records that one transaction consumed.
type Input[Record any] interface {
	// Add adds a record, which must follow the last one of its partition.
	Add(*Record) error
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
