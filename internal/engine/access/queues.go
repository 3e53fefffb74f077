package access

import (
	"context"

	"github.com/stelelog/stele/storage"
)

// Queues is the result of queue.Internals. The type parameters are queue.Queue, queue.Config and queue.Job.
type Queues[Queue, Config, Job any] struct {
	// Stored returns a configuration for a queue of a topic as its status would report it, and
	// whether it is invalid.
	Stored func(topic string, c Config) (Config, error)
	// Config returns the current configuration of q. It needs only partition 0.
	Config func(q *Queue, ctx context.Context) (Config, error)
	// PeekConfig is like Config, but wakes no replica. Its result may be stale.
	PeekConfig func(q *Queue, ctx context.Context) (Config, error)
	// SwapConfig returns a function that replaces the configuration from with to, or else returns
	// metastore.ErrStale. Repeated calls, which must not be concurrent, make the change at most once.
	// They return once.ErrExpired if it is no longer known whether one of them has made it.
	// It first calls check, and returns its error. A change that check has not seen causes metastore.ErrStale.
	SwapConfig func(q *Queue, from, to Config, check func(context.Context) error) func(context.Context) error
	// HasLetters reports whether dead letters of q wait in a topic, which need not be its current dead-letter topic.
	HasLetters func(q *Queue, ctx context.Context, topic string) (bool, error)
	// Backlogs returns what q has left to do in each partition.
	Backlogs func(q *Queue, ctx context.Context) ([]Backlog, error)
	// ReplayAt is Replay with an offset for every partition, which must be in its range.
	ReplayAt func(q *Queue, ctx context.Context, offsets []storage.Offset) error
	// List returns a page of the jobs in a state.
	List func(q *Queue, ctx context.Context, state, cursor string) (Page[Job], error)
}

// A Backlog describes the unsettled records of a queue in one partition.
type Backlog struct {
	Depth int64
	// Oldest is the first offset that the queue needs in the log, or else the log's end. Postponed
	// jobs may be older.
	Oldest storage.Offset
}
