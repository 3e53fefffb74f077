// Package membudget derives the limits of a node's buffers from its memory budget.
package membudget

// The default budget and the allowed range, in bytes.
const (
	Default int64 = 512 << 20
	Min     int64 = 128 << 20
	Max     int64 = 1 << 40
)

// largestUseful is the budget at which the largest limits reach 1 GiB, their maximum.
const largestUseful = 8 << 30

// Limits are sizes in bytes. They apply to the whole node unless noted.
//
// They are not disjoint shares of the budget: a record passes through several
// buffers, and the garbage collector needs as much again as is live.
type Limits struct {
	Journal      int64 // one journal file, which a restart reads into memory
	Uncommitted  int64 // proposals that wait for a quorum
	Unwritten    int64 // entries that wait for the journal, and those that wait to be applied
	CatchUp      int64 // entries in flight to lagging followers
	Keep         int64 // applied entries cached for followers
	LogBuffer    int64 // the newest entries of partition logs
	Pending      int   // records queued at the leader, per partition
	SendQueue    int   // frames or calls, per peer and traffic class
	Producer     int   // buffered records, per producer
	QueueCache   int   // records decoded for work queues
	QueueIndexes int   // the waiting jobs of queues with flow control
	User         int   // requests and responses, per user of clients
	Fanout       int   // stored batches in flight to one topic
}

// Derive returns the limits for a budget between Min and Max.
func Derive(budget int64) Limits {
	share := func(divisor int64) int64 { return min(budget, largestUseful) / divisor }
	return Limits{
		Journal:      min(share(4), 128<<20), // a larger one only slows restarts
		Uncommitted:  share(16),
		Unwritten:    share(8),
		CatchUp:      share(32),
		Keep:         share(32),
		LogBuffer:    share(16),
		Pending:      int(share(16)),
		SendQueue:    int(share(8)),
		Fanout:       int(share(64)),
		QueueCache:   int(share(32)),
		QueueIndexes: int(min(share(4), 1<<30)),
		Producer:     int(share(8)),
		User:         int(min(share(4), 512<<20)),
	}
}
