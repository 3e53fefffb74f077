package queue

import (
	"errors"

	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/raftlog"
)

// The outcome of these errors is Refused.
var (
	// ErrNotFound means that the queue does not exist or was deleted.
	ErrNotFound = queuestate.ErrNotFound
	// ErrExists means that the queue exists with a different configuration.
	ErrExists = queuestate.ErrExists
	// ErrTooMany means that the topic already has 64 queues.
	ErrTooMany = queuestate.ErrTooMany
	// ErrStaleReceipt means that a message's receipt is no longer accepted: the
	// record was leased again or dead-lettered, the message was already
	// acknowledged, returned, rejected or canceled, or the queue was replayed.
	ErrStaleReceipt = raftlog.Refused(errors.New("stale receipt"))
)
