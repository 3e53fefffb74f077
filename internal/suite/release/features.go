package release

import (
	"fmt"
	"time"

	"github.com/stelelog/stele"
)

// The topics that fixtures have since release 0.2.0. Unless noted, each has one
// partition with Few records, as returned by Record.
const (
	Few = 8

	// TasksTopic has the queue Queue, whose records are in these states:
	//
	//	0, 2  acknowledged
	//	1     leased, with its receipt in the file ReceiptFile
	//	3     leased
	//	4     delayed by a Nack
	//	5     rejected, and copied to DeadTopic
	//	6, 7  not delivered yet
	TasksTopic = "tasks"
	DeadTopic  = "dead"
	Queue      = "workers"

	// CompactedTopic holds CompactedRecord(0) to CompactedRecord(Few-1). It was
	// compacted before the last of them was written.
	CompactedTopic = "prices"

	// ParentTopic has three children. Each was attached after its first record.
	ParentTopic  = "parent"
	ChildTopic   = "child"   // has every later record
	DueTopic     = "due"     // has none, and a delay of DueDelay
	WaitingTopic = "waiting" // has none, and a delay of WaitingDelay
	DueDelay     = time.Hour
	WaitingDelay = 365 * 24 * time.Hour

	// InvoicesTopic was written by a transaction that also committed offset Few of
	// ParentTopic for TxGroup.
	InvoicesTopic = "invoices"
	TxGroup       = "billing"

	// LedgerTopic and IngressTopic have a partition with one replica on each node.
	// Each partition was sent Few records, by transactions and through ingress. One
	// node was down for the second half, so those records are undelivered.
	LedgerTopic  = "ledger"
	IngressTopic = "accepted"
	Spread       = 3 // partitions

	// Group has committed GroupOffset in each partition of LiveTopic. Its member
	// never left.
	Group       = "audit"
	GroupOffset = 50
)

// Files beside the data directories. The backups hold LiveTopic, ParentTopic and
// CompactedTopic. The full one was taken when the last two had their first record.
const (
	ReceiptFile   = "receipt"
	FullBackup    = "full.bak"
	PartialBackup = "increment.bak"
)

// QueueConfig is the configuration of Queue.
var QueueConfig = stele.QueueConfig{Visibility: 90 * time.Second, DeadLetter: DeadTopic, MaxAttempts: 3}

// CompactedRecord returns the record that was written to CompactedTopic at an offset.
// There are three keys, and offset 5 is a tombstone.
func CompactedRecord(offset int) stele.Record {
	r := Record(CompactedTopic, 0, offset+1)
	r.Key = fmt.Append(nil, "key", offset%3)
	if offset == 5 {
		r.Value = nil
	}
	return r
}
