package stele

import (
	"context"

	"github.com/stelelog/stele/topic"
)

// ConflictError reports that Producer.ProduceIf found the partition's end at
// another offset (field Next). Nothing was appended. The outcome is Refused.
type ConflictError = topic.ConflictError

var (
	// ErrDeduplicationFull rejects a record of Producer.ProduceOnce because its partition
	// holds as many message IDs as it may. The outcome is Retry: older IDs expire.
	ErrDeduplicationFull = topic.ErrDeduplicationFull
	// ErrKeyRequired rejects a record with a nil key on a compacted topic. The
	// outcome is Refused.
	ErrKeyRequired = topic.ErrKeyRequired
	// ErrMissedDelete ends a reader of a compacted topic that has fallen more than
	// TopicConfig.TombstoneAge behind and may have missed a tombstone. Discard what
	// was read and read again from the start. The outcome is Refused.
	ErrMissedDelete = topic.ErrMissedDelete
	// ErrRecordsHeld rejects the deletion or compaction of records that a queue, a child
	// topic or a running backup needs.
	// The outcome is Retry.
	ErrRecordsHeld = topic.ErrRecordsHeld
)

// DeleteRecords permanently deletes the records of a partition below an offset,
// which may be the partition's end. Later records keep their offsets. When it
// returns nil, the deletion is durable on a quorum; disk space is freed later, in
// whole segments. The call is idempotent.
//
// It fails with *OutOfRangeError if before is beyond the end, with ErrRecordsHeld,
// and with *InvalidError if before is negative or the topic is compacted and has no
// retention.
func (n *Node) DeleteRecords(ctx context.Context, tp TopicPartition, before Offset) error {
	return n.perform(ctx, "Node.DeleteRecords", func(p *parts) error { return p.topics.DeleteRecords(ctx, tp, before) })
}

// CompactTopic compacts a topic now instead of waiting for automatic compaction.
// It returns when no key has more than one record among those acknowledged before
// the call and older than TopicConfig.MinCompactionLag. If ctx ends first, a pass that
// has begun continues.
//
// It fails with *InvalidError unless the topic has TopicConfig.Compact.
//
// It waits for the result on one replica, so others may show it a little later. If records are held,
// it waits a few seconds and then returns ErrRecordsHeld with the holder's name.
//
// A new leader resumes an interrupted pass, and a replica that was down for a whole pass gets a new
// copy of the log. A pass's key map takes at most an eighth of Config.MemoryBytes. Over 16 million new
// records may take several passes. Passes that start because of age are at least a second apart for
// each MiB of log. PartitionStatus.RetentionWaits shows why a pass fails.
func (n *Node) CompactTopic(ctx context.Context, name string) error {
	return n.perform(ctx, "Node.CompactTopic", func(p *parts) error { return p.topics.CompactTopic(ctx, name) })
}
