package record

import (
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Every error of this package has an outcome, which tells whether the call took effect and may be
// retried; see raftlog.OutcomeOf. It describes the call that returned it: a refused retry says
// nothing about an earlier attempt.
var (
	// ErrTopicIncarnationMismatch rejects a batch built for another incarnation of the topic.
	// Nothing was appended; look the topic up again.
	ErrTopicIncarnationMismatch = raftlog.Retry(errors.New("topic: incarnation mismatch: the topic was deleted, or deleted and created again"))
	// ErrSealed rejects a batch because its topic is being deleted permanently.
	ErrSealed = raftlog.Refused(errors.New("topic: the partition is sealed: its topic is being deleted"))
	// ErrRetired rejects a batch because its topic is in the grace period of a deletion.
	ErrRetired = raftlog.Refused(errors.New("topic: the partition is closed: its topic was deleted"))
	// ErrCorruptBatch reports bytes that are not a valid batch.
	ErrCorruptBatch = raftlog.Refused(errors.New("topic: corrupt batch"))
	// ErrNewerEntry stops a replica whose log has an entry that this release cannot apply. The
	// log is unchanged; start a newer release.
	ErrNewerEntry = raftlog.Refused(errors.New("topic: entry was written by a newer release"))
	// ErrUnknownProducer rejects a batch whose producer the partition may have evicted, after
	// 24 idle hours or 10,000 other producers.
	ErrUnknownProducer = raftlog.Refused(errors.New("topic: unknown producer"))
	// ErrOverloaded rejects records because too many of the partition's bytes await a quorum, or
	// because other writes took all capacity until their context ended. It matches raftlog.ErrOverloaded.
	ErrOverloaded = raftlog.Retry(fmt.Errorf("topic: the partition: %w", raftlog.ErrOverloaded))
	// ErrPartitionClosed is returned by a local replica that has been closed.
	ErrPartitionClosed = raftlog.Retry(errors.New("topic: the partition's replica is closed"))
	// ErrNotReadable is returned by a replica that does not know its high watermark yet: a
	// leader that has not committed in its term, or a restarted replica that has not heard
	// from a current leader or is still replaying its log.
	ErrNotReadable = raftlog.Retry(errors.New("topic: the replica has no high watermark yet"))
)

var (
	// ErrTopicDeleted reports that a topic was deleted or is being deleted. The outcome is
	// Refused. A new topic with the same name is a different topic. After an undelete, new
	// calls and new readers work again. A producer or transaction gets the outcome Retry if a new
	// topic may have the name.
	ErrTopicDeleted = raftlog.Refused(errors.New("topic: the topic was deleted"))
	// ErrNoReplica reports that this node has no open replica of the partition. Retry on
	// another node.
	ErrNoReplica = wire.ErrNoReplica
	// ErrNoContext is returned for a nil context. The outcome is Refused.
	ErrNoContext = raftlog.Refused(errors.New("topic: the context is nil: pass context.Background() if there is no other"))
	// ErrClosed is returned by calls on a closed Manager, Producer or Reader. Its outcome is
	// Retry if nothing was sent, and Unknown otherwise. It matches raftlog.ErrClosed.
	ErrClosed error = closedError{}
)

type closedError struct{}

func (closedError) Error() string        { return "topic: closed" }
func (closedError) Is(target error) bool { return target == raftlog.ErrClosed }

// ErrKeyRequired rejects a record with a nil key on a compacted topic. No
// record of the call is appended. The outcome is Refused.
var ErrKeyRequired = raftlog.Refused(errors.New("topic: a compacted topic requires a key"))

// ErrMissedDelete ends a reader of a compacted topic that has fallen so far
// behind that a tombstone it needs may have been removed. Discard what was read
// and read again from the start. The outcome is Refused.
var ErrMissedDelete = raftlog.Refused(errors.New("topic: compaction removed tombstones that the reader has not read"))

// ErrLost reports that a forced recovery left no replica of a partition. The outcome is Retry,
// because the topic may be recreated.
var ErrLost = errors.New("topic: a forced recovery left no replica of the partition: " +
	"copy the other partitions of its topic elsewhere, then delete the topic")

// ErrDraining rejects new records on a node that is being decommissioned. Records that it
// accepted earlier are still delivered. Retry on another node.
var ErrDraining = raftlog.Retry(errors.New("topic: the node is leaving its cluster and accepts no more records"))

// A TooLargeError reports that a record, or records that must share a batch, exceed a size
// limit. The outcome is Refused.
type TooLargeError struct {
	Record int // index among the call's records, or -1 for all together
	Size   int // bytes
	Max    int // bytes
}

func (e *TooLargeError) Error() string {
	if e.Record < 0 {
		return fmt.Sprintf("topic: too large: %d bytes, the limit is %d", e.Size, e.Max)
	}
	return fmt.Sprintf("topic: record %d of the call is too large: %d bytes, the limit is %d", e.Record, e.Size, e.Max)
}

// Is matches raftlog.ErrRefused.
func (e *TooLargeError) Is(target error) bool { return target == raftlog.ErrRefused }

// An OutOfRangeError reports a read outside the partition's offsets, which run from Start to
// before End. The outcome is Refused.
type OutOfRangeError struct {
	Topic     string // empty if the topic and partition are unknown
	Partition uint32
	Offset    storage.Offset // requested offset
	Start     storage.Offset // first retained offset
	End       storage.Offset // high watermark
}

func (e *OutOfRangeError) Error() string {
	if e.Topic != "" {
		return fmt.Sprintf("topic: offset %d of %s/%d is out of range: it holds [%d, %d)", e.Offset, e.Topic, e.Partition, e.Start, e.End)
	}
	return fmt.Sprintf("topic: offset %d is out of range: the partition holds [%d, %d)", e.Offset, e.Start, e.End)
}

// Is matches raftlog.ErrRefused.
func (e *OutOfRangeError) Is(target error) bool { return target == raftlog.ErrRefused }

// A NoPartitionError reports that the topic has no such partition. The outcome is Refused.
type NoPartitionError struct {
	Topic      string
	Partition  uint32 // requested partition
	Partitions uint32 // number that the topic has
}

func (e *NoPartitionError) Error() string {
	return fmt.Sprintf("topic: there is no partition %d: %s has partitions 0 to %d", e.Partition, e.Topic, e.Partitions-1)
}

// Is matches raftlog.ErrRefused.
func (e *NoPartitionError) Is(target error) bool { return target == raftlog.ErrRefused }

// A BehindError reports that a replica's high watermark is below one that the reader has seen.
// The reader waits or tries another replica, so that its reads are monotonic.
type BehindError struct {
	Seen          storage.Offset // the reader's watermark
	HighWatermark storage.Offset // this replica's
}

func (e *BehindError) Error() string {
	return fmt.Sprintf("topic: the replica is behind: its high watermark is %d, the reader saw %d", e.HighWatermark, e.Seen)
}

// Is matches raftlog.ErrRetry.
func (e *BehindError) Is(target error) bool { return target == raftlog.ErrRetry }

// A FencedError reports that a newer producer with the same name has replaced this one. The
// outcome is Refused.
type FencedError struct {
	Producer ProducerID
	Epoch    ProducerEpoch // of the batch
	Current  ProducerEpoch
}

func (e *FencedError) Error() string {
	if e.Epoch == e.Current { // the producer was replaced before it had an epoch
		return fmt.Sprintf("topic: producer %d is fenced: a newer producer holds its name with epoch %d", e.Producer, e.Current)
	}
	return fmt.Sprintf("topic: producer %d is fenced: epoch %d was replaced by %d", e.Producer, e.Epoch, e.Current)
}

// Is matches raftlog.ErrRefused.
func (e *FencedError) Is(target error) bool { return target == raftlog.ErrRefused }

// An OutOfOrderError rejects a batch that does not have its producer's next sequence number.
//
// If First is above Next, the batch can be retried after the earlier ones. If it is below, the
// outcome is Unknown: those sequence numbers were appended, but in other batches or too long
// ago to be recognized.
type OutOfOrderError struct {
	Producer ProducerID
	Epoch    ProducerEpoch
	First    Sequence // of the batch
	Next     Sequence // expected by the partition
}

func (e *OutOfOrderError) Error() string {
	return fmt.Sprintf("topic: producer %d epoch %d is out of order: sequence %d, expected %d", e.Producer, e.Epoch, e.First, e.Next)
}

// Is matches raftlog.ErrRetry for a gap, and raftlog.ErrOutcomeUnknown otherwise.
func (e *OutOfOrderError) Is(target error) bool {
	if e.First > e.Next {
		return target == raftlog.ErrRetry
	}
	return target == raftlog.ErrOutcomeUnknown
}

// A ConflictError reports that a conditional append found the partition's end at
// another offset. Its records were not appended and never will be. The outcome is
// Refused.
type ConflictError struct {
	Expected storage.Offset // given by the caller
	Next     storage.Offset // the partition's end when the append was decided
}

func (e *ConflictError) Error() string {
	return fmt.Sprintf("topic: conflict: the next offset is %d, not %d", e.Next, e.Expected)
}

// Is matches raftlog.ErrRefused.
func (e *ConflictError) Is(target error) bool { return target == raftlog.ErrRefused }

// A NoLeaderError reports that no leader of a partition accepted the records in time. Nothing
// was appended. It matches raftlog.ErrRetry, and the context's error if the context ended.
type NoLeaderError struct {
	TopicPartition
	Err error // of the last attempt
}

func (e *NoLeaderError) Error() string {
	return fmt.Sprintf("topic: no leader of %v accepted the records: %s", e.TopicPartition, wire.ErrorText(e.Err))
}

// Is matches raftlog.ErrRetry.
func (e *NoLeaderError) Is(target error) bool { return target == raftlog.ErrRetry }

// Unwrap returns the error of the last attempt.
func (e *NoLeaderError) Unwrap() error { return e.Err }

// A PartialError reports that only some records of a call were appended. In the positions
// returned with it, a record that was not, or may not have been, appended has the offset
// NoOffset.
type PartialError struct {
	Failed int // number of records
	Err    error
}

func (e *PartialError) Error() string {
	return fmt.Sprintf("topic: %d records may not have been appended: %s", e.Failed, wire.ErrorText(e.Err))
}

// Is matches raftlog.ErrOutcomeUnknown, the outcome of the call as a whole.
func (e *PartialError) Is(target error) bool { return target == raftlog.ErrOutcomeUnknown }

// Unwrap returns the error of a failed batch, stripped of its own outcome (see raftlog.OutcomeOf).
func (e *PartialError) Unwrap() error { return wire.WithoutOutcome(e.Err) }

// A BufferFullError reports that a producer's buffer had no space for the records. Nothing was
// appended. It matches raftlog.ErrRetry, and the context's error if the call waited until the
// context ended.
type BufferFullError struct {
	Size int   // of the records, in bytes
	Used int   // bytes in the buffer when the call began
	Max  int   // ProducerConfig.MaxBufferedBytes
	Err  error // the context's error, or nil with FailWhenFull
}

func (e *BufferFullError) Error() string {
	text := fmt.Sprintf("topic: no space for %d bytes in the producer's buffer: %d of %d are used (ProducerConfig.MaxBufferedBytes)",
		e.Size, e.Used, e.Max)
	if e.Err != nil {
		text += ": " + wire.ErrorText(e.Err)
	}
	return text
}

// Is matches raftlog.ErrRetry.
func (e *BufferFullError) Is(target error) bool { return target == raftlog.ErrRetry }

// Unwrap returns e.Err.
func (e *BufferFullError) Unwrap() error { return e.Err }

// ValidationError reports that Config.Validate rejected a record. No record of the
// call was written. Its outcome is Refused.
type ValidationError struct {
	Topic  string
	Record int   // index among the call's records
	Err    error // the validator's error
}

func (e *ValidationError) Error() string {
	return fmt.Sprintf("topic: record %d is not valid for %q: %v", e.Record, e.Topic, e.Err)
}

// Unwrap returns an error that matches e.Err, except for any outcome of its own.
func (e *ValidationError) Unwrap() error { return wire.WithoutOutcome(e.Err) }

// Is reports whether target is raftlog.ErrRefused.
func (e *ValidationError) Is(target error) bool { return target == raftlog.ErrRefused }

// ErrDeduplicationFull rejects a record with a new message ID because its partition holds the
// maximum number of IDs. Space is freed as they expire. The outcome is Retry.
var ErrDeduplicationFull = raftlog.Retry(errors.New("topic: the partition cannot remember more message IDs: " +
	"shorten the deduplication window, add partitions or raise the memory budget"))
