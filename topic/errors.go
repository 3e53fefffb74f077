package topic

import (
	"errors"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/record"
)

// Every error of this package has an outcome; see raftlog.OutcomeOf. It describes the call
// that returned it: a refused retry says nothing about an earlier attempt.
var (
	// ErrTopicDeleted ends producing to, and reading of, a life of a topic that
	// was deleted or is being deleted. Refused; a topic of the same name that
	// was created since is another one. If it was deleted with a grace, and is brought
	// back, it goes on for calls, and readers, that begin after that.
	ErrTopicDeleted = record.ErrTopicDeleted
	// ErrTopicIncarnationMismatch refuses a batch that is stamped with another
	// life of the topic's name. Nothing was appended; look the topic up anew.
	ErrTopicIncarnationMismatch = record.ErrTopicIncarnationMismatch
	// ErrSealed refuses a batch because this life of the topic is being
	// deleted. Nothing is ever appended to it again.
	ErrSealed = record.ErrSealed
	// ErrRetired refuses a batch because the topic was deleted with a grace, and was
	// not brought back before it came.
	ErrRetired = record.ErrRetired
	// ErrKeyRequired rejects a record with a nil key on a compacted topic. No
	// record of the call is appended. The outcome is Refused.
	ErrKeyRequired = record.ErrKeyRequired
	// ErrMissedDelete ends a reader of a compacted topic that has fallen so far
	// behind that a tombstone it needs may have been removed. Discard what was read
	// and read again from the start. The outcome is Refused.
	ErrMissedDelete = record.ErrMissedDelete
	// ErrDraining refuses records on a node that leaves its cluster: all that its
	// producers took in before is delivered first. Retry: through another node.
	ErrDraining = record.ErrDraining
	// ErrCorruptBatch refuses bytes that are not a batch.
	ErrCorruptBatch = record.ErrCorruptBatch
	// ErrNewerEntry ends a replica whose log has an entry of a kind that this build
	// does not know. Start a newer build; the log is as it is.
	ErrNewerEntry = record.ErrNewerEntry
	// ErrUnknownProducer refuses a batch of a producer that the partition does
	// not know, or no longer (24 hours, 10,000 producers): see Producers.
	ErrUnknownProducer = record.ErrUnknownProducer
	// ErrOverloaded refuses records because too many bytes of the partition
	// wait for a quorum already. It matches raftlog.ErrOverloaded.
	ErrOverloaded = record.ErrOverloaded
	// ErrPartitionClosed answers calls of a replica that was closed here.
	ErrPartitionClosed = record.ErrPartitionClosed
	// ErrNotReadable answers reads of a replica that may not show a watermark
	// yet: a leader that has not committed in its term, or a restarted
	// follower that no current leader has taught.
	ErrNotReadable = record.ErrNotReadable
	// ErrNoReplica answers for a partition that this node does not hold, or has
	// not opened yet. Retry, elsewhere.
	ErrNoReplica = record.ErrNoReplica
	// ErrNoContext is the error of a call whose context is nil. Refused.
	ErrNoContext = record.ErrNoContext
	// ErrClosed is returned by calls on a closed Manager, Producer or Reader. Its outcome is
	// Retry if nothing was sent, and Unknown otherwise. It matches raftlog.ErrClosed.
	ErrClosed = record.ErrClosed
	// ErrEnoughReplicas refuses one more replica of a partition that has as many as
	// its topic is to have (metastore.TopicConfig.Replicas): nothing would ever take
	// it away again, and a node that holds it might find nobody to leave it to.
	ErrEnoughReplicas = raftlog.Refused(errors.New("topic: the partition has all the replicas that its topic is to have"))
)

// TooLargeError refuses a record, or records that have to travel in one batch.
type TooLargeError = record.TooLargeError

// OutOfRangeError refuses a read at an offset that the partition does not hold.
type OutOfRangeError = record.OutOfRangeError

// NoPartitionError refuses a partition that the topic does not have.
type NoPartitionError = record.NoPartitionError

// BehindError answers a reader that has seen more than this replica has: it
// waits for this one or asks another, so that its watermark never goes back.
type BehindError = record.BehindError

// FencedError refuses a batch of an older epoch of a producer: a newer
// instance of it has written to the partition.
type FencedError = record.FencedError

// OutOfOrderError refuses a batch that is not the next of its producer.
//
// Above Next there is a gap: nothing happened, and the batch is appended once
// those before it are (retry). Below Next the sequences were appended, but not
// as this batch or too long ago to be remembered (outcome unknown).
type OutOfOrderError = record.OutOfOrderError

// A ConflictError reports that a conditional append found the partition's end at
// another offset. Its records were not appended and never will be. The outcome is
// Refused.
type ConflictError = record.ConflictError

// NoLeaderError says that no leader of a partition took the records within the
// time that there was. Nothing happened: it matches raftlog.ErrRetry, and
// context.Canceled or DeadlineExceeded if the caller's context was the end.
type NoLeaderError = record.NoLeaderError

// PartialError says that some of the records of one call were appended and
// others were not. The positions that come with it tell which: the offset of
// those that were not, or may not be, appended is NoOffset.
type PartialError = record.PartialError

// BufferFullError says that there was no room for records in a producer. Nothing
// happened: it matches raftlog.ErrRetry, and context.Canceled or
// DeadlineExceeded if the call waited for room until its context ended.
type BufferFullError = record.BufferFullError
