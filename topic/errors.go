package topic

import (
	"errors"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/record"
)

// Every error of this package has an outcome; see raftlog.OutcomeOf. It describes the call
// that returned it: a refused retry says nothing about an earlier attempt.
var (
	// ErrTopicDeleted reports that a topic was deleted or is being deleted. The outcome is
	// Refused. A new topic with the same name is a different topic. After an undelete, new
	// calls and new readers work again.
	ErrTopicDeleted = record.ErrTopicDeleted
	// ErrTopicIncarnationMismatch rejects a batch built for another incarnation of the topic.
	// Nothing was appended; look the topic up again.
	ErrTopicIncarnationMismatch = record.ErrTopicIncarnationMismatch
	// ErrSealed rejects a batch because its topic is being deleted permanently.
	ErrSealed = record.ErrSealed
	// ErrRetired rejects a batch because its topic is in the grace period of a deletion.
	ErrRetired = record.ErrRetired
	// ErrDeduplicationFull rejects a new message ID in a partition that can hold no more.
	ErrDeduplicationFull = record.ErrDeduplicationFull
	// ErrKeyRequired rejects a record with a nil key on a compacted topic. No
	// record of the call is appended. The outcome is Refused.
	ErrKeyRequired = record.ErrKeyRequired
	// ErrMissedDelete ends a reader of a compacted topic that has fallen so far
	// behind that a tombstone it needs may have been removed. Discard what was read
	// and read again from the start. The outcome is Refused.
	ErrMissedDelete = record.ErrMissedDelete
	// ErrDraining rejects new records on a node that is being decommissioned. Records that it
	// accepted earlier are still delivered. Retry on another node.
	ErrDraining = record.ErrDraining
	// ErrCorruptBatch reports bytes that are not a valid batch.
	ErrCorruptBatch = record.ErrCorruptBatch
	// ErrNewerEntry stops a replica whose log has an entry that this release cannot apply. The
	// log is unchanged; start a newer release.
	ErrNewerEntry = record.ErrNewerEntry
	// ErrUnknownProducer rejects a batch whose producer the partition may have evicted, after
	// 24 idle hours or 10,000 other producers.
	ErrUnknownProducer = record.ErrUnknownProducer
	// ErrOverloaded rejects records because too many of the partition's bytes await a quorum, or
	// because other writes took all capacity until their deadline. It matches raftlog.ErrOverloaded.
	ErrOverloaded = record.ErrOverloaded
	// ErrPartitionClosed is returned by a local replica that has been closed.
	ErrPartitionClosed = record.ErrPartitionClosed
	// ErrNotReadable is returned by a replica that does not know its high watermark yet: a
	// leader that has not committed in its term, or a restarted replica that has not heard
	// from a current leader or is still replaying its log.
	ErrNotReadable = record.ErrNotReadable
	// ErrNoReplica reports that this node has no open replica of the partition. Retry on
	// another node.
	ErrNoReplica = record.ErrNoReplica
	// ErrNoContext is returned for a nil context. The outcome is Refused.
	ErrNoContext = record.ErrNoContext
	// ErrClosed is returned by calls on a closed Manager, Producer or Reader. Its outcome is
	// Retry if nothing was sent, and Unknown otherwise. It matches raftlog.ErrClosed.
	ErrClosed = record.ErrClosed
	// ErrEnoughReplicas rejects an additional replica of a partition that already has
	// metastore.TopicConfig.Replicas.
	ErrEnoughReplicas = raftlog.Refused(errors.New("topic: the partition already has its configured number of replicas"))
)

// A TooLargeError reports that a record, or records that must share a batch, exceed a size
// limit. The outcome is Refused.
type TooLargeError = record.TooLargeError

// An OutOfRangeError reports a read outside the partition's offsets, which run from Start to
// before End. The outcome is Refused.
type OutOfRangeError = record.OutOfRangeError

// A NoPartitionError reports that the topic has no such partition. The outcome is Refused.
type NoPartitionError = record.NoPartitionError

// A BehindError reports that a replica's high watermark is below one that the reader has seen.
// The reader waits or tries another replica, so that its reads are monotonic.
type BehindError = record.BehindError

// A FencedError reports that a newer producer with the same name has replaced this one. The
// outcome is Refused.
type FencedError = record.FencedError

// An OutOfOrderError rejects a batch that does not have its producer's next sequence number.
//
// If First is above Next, the batch can be retried after the earlier ones. If it is below, the
// outcome is Unknown: those sequence numbers were appended, but in other batches or too long
// ago to be recognized.
type OutOfOrderError = record.OutOfOrderError

// A ConflictError reports that a conditional append found the partition's end at
// another offset. Its records were not appended and never will be. The outcome is
// Refused.
type ConflictError = record.ConflictError

// A NoLeaderError reports that no leader of a partition accepted the records in time. Nothing
// was appended. It matches raftlog.ErrRetry, and the context's error if the context ended.
type NoLeaderError = record.NoLeaderError

// A PartialError reports that only some records of a call were appended. In the positions
// returned with it, a record that was not, or may not have been, appended has the offset
// NoOffset.
type PartialError = record.PartialError

// A BufferFullError reports that a producer's buffer had no space for the records. Nothing was
// appended. It matches raftlog.ErrRetry, and the context's error if the call waited until the
// context ended.
type BufferFullError = record.BufferFullError
