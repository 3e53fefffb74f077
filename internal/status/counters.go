package status

import "sync/atomic"

// Handled counts the results of a node's handlers for one topic of a consumer group.
type Handled struct{ Processed, Failed, DeadLettered atomic.Uint64 }
