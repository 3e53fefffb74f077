package record

import (
	"errors"
	"fmt"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/wire"
)

// Every error of this package has an outcome (raftlog.OutcomeOf). It speaks of
// the call that returned it. Who repeats a call whose first attempt ended
// unknown, and is then refused, knows of the first attempt no more than before.
var (
	// ErrTopicIncarnationMismatch refuses a batch that is stamped with another
	// life of the topic's name. Nothing was appended; look the topic up anew.
	ErrTopicIncarnationMismatch = raftlog.Retry(errors.New("topic: incarnation mismatch: the topic was deleted, or deleted and created again"))
	// ErrSealed refuses a batch because this life of the topic is being
	// deleted. Nothing is ever appended to it again.
	ErrSealed = raftlog.Refused(errors.New("topic: the partition is sealed: its topic is being deleted"))
	// ErrRetired refuses a batch because the topic was deleted with a grace, and was
	// not brought back before it came.
	ErrRetired = raftlog.Refused(errors.New("topic: the partition is closed: its topic was deleted"))
	// ErrCorruptBatch refuses bytes that are not a batch.
	ErrCorruptBatch = raftlog.Refused(errors.New("topic: corrupt batch"))
	// ErrNewerEntry ends a replica whose log has an entry of a kind that this build
	// does not know. Start a newer build; the log is as it is.
	ErrNewerEntry = raftlog.Refused(errors.New("topic: an entry of a newer build"))
	// ErrUnknownProducer refuses a batch of a producer that the partition does
	// not know, or no longer (24 hours, 10,000 producers): see Producers.
	ErrUnknownProducer = raftlog.Refused(errors.New("topic: unknown producer"))
	// ErrOverloaded refuses records because too many bytes of the partition
	// wait for a quorum already. It matches raftlog.ErrOverloaded.
	ErrOverloaded = raftlog.Retry(fmt.Errorf("topic: the partition: %w", raftlog.ErrOverloaded))
	// ErrPartitionClosed answers calls of a replica that was closed here.
	ErrPartitionClosed = raftlog.Retry(errors.New("topic: the partition's replica is closed"))
	// ErrNotReadable answers reads of a replica that may not show a watermark
	// yet: a leader that has not committed in its term, or a restarted
	// follower that no current leader has taught.
	ErrNotReadable = raftlog.Retry(errors.New("topic: the replica has no high watermark yet"))
)

var (
	// ErrTopicDeleted ends producing to, and reading of, a life of a topic that
	// was deleted or is being deleted. Refused; a topic of the same name that
	// was created since is another one. If it was deleted with a grace, and is brought
	// back, it goes on for calls, and readers, that begin after that.
	ErrTopicDeleted = raftlog.Refused(errors.New("topic: the topic was deleted"))
	// ErrNoReplica answers for a partition that this node does not hold, or has
	// not opened yet. Retry, elsewhere.
	ErrNoReplica = wire.ErrNoReplica
	// ErrNoContext is the error of a call whose context is nil. Refused.
	ErrNoContext = raftlog.Refused(errors.New("topic: the context is nil: want one, context.Background() if there is no other"))
	// ErrClosed is the error of calls to a Manager, Producer or Reader that was
	// closed. It comes as Retry where nothing happened, and as Unknown for what
	// was on its way. It matches raftlog.ErrClosed.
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

// ErrDraining refuses records on a node that leaves its cluster: all that its
// producers took in before is delivered first. Retry: through another node.
var ErrDraining = raftlog.Retry(errors.New("topic: the node is leaving its cluster and takes in no more records"))

// TooLargeError refuses a record, or records that have to travel in one batch.
type TooLargeError struct {
	Record int // which of the call's, from 0; -1: all of them together
	Size   int // bytes
	Max    int // bytes
}

func (e *TooLargeError) Error() string {
	if e.Record < 0 {
		return fmt.Sprintf("topic: too large: %d bytes, the limit is %d", e.Size, e.Max)
	}
	return fmt.Sprintf("topic: record %d of the call is too large: %d bytes, the limit is %d", e.Record, e.Size, e.Max)
}

// Is gives the error its outcome: refused.
func (e *TooLargeError) Is(target error) bool { return target == raftlog.ErrRefused }

// OutOfRangeError refuses a read at an offset that the partition does not hold.
type OutOfRangeError struct {
	Topic     string // with Partition; "": not known
	Partition uint32
	Offset    storage.Offset // asked for
	Start     storage.Offset // the first that is there
	End       storage.Offset // the high watermark: the first that is not there yet
}

func (e *OutOfRangeError) Error() string {
	if e.Topic != "" {
		return fmt.Sprintf("topic: offset %d of %s/%d is out of range: it holds [%d, %d)", e.Offset, e.Topic, e.Partition, e.Start, e.End)
	}
	return fmt.Sprintf("topic: offset %d is out of range: the partition holds [%d, %d)", e.Offset, e.Start, e.End)
}

// Is gives the error its outcome: refused.
func (e *OutOfRangeError) Is(target error) bool { return target == raftlog.ErrRefused }

// NoPartitionError refuses a partition that the topic does not have.
type NoPartitionError struct {
	Topic      string
	Partition  uint32 // asked for
	Partitions uint32 // that there are: 0 to Partitions-1
}

func (e *NoPartitionError) Error() string {
	return fmt.Sprintf("topic: there is no partition %d: %s has partitions 0 to %d", e.Partition, e.Topic, e.Partitions-1)
}

// Is gives the error its outcome: refused.
func (e *NoPartitionError) Is(target error) bool { return target == raftlog.ErrRefused }

// BehindError answers a reader that has seen more than this replica has: it
// waits for this one or asks another, so that its watermark never goes back.
type BehindError struct {
	Seen          storage.Offset // the reader's watermark
	HighWatermark storage.Offset // this replica's
}

func (e *BehindError) Error() string {
	return fmt.Sprintf("topic: the replica is behind: its high watermark is %d, the reader saw %d", e.HighWatermark, e.Seen)
}

// Is gives the error its outcome: retry.
func (e *BehindError) Is(target error) bool { return target == raftlog.ErrRetry }

// FencedError refuses a batch of an older epoch of a producer: a newer
// instance of it has written to the partition.
type FencedError struct {
	Producer ProducerID
	Epoch    ProducerEpoch // of the batch
	Current  ProducerEpoch
}

func (e *FencedError) Error() string {
	if e.Epoch == e.Current { // it was replaced before it had an epoch
		return fmt.Sprintf("topic: producer %d is fenced: a newer producer holds its name with epoch %d", e.Producer, e.Current)
	}
	return fmt.Sprintf("topic: producer %d is fenced: epoch %d was replaced by %d", e.Producer, e.Epoch, e.Current)
}

// Is gives the error its outcome: refused.
func (e *FencedError) Is(target error) bool { return target == raftlog.ErrRefused }

// OutOfOrderError refuses a batch that is not the next of its producer.
//
// Above Next there is a gap: nothing happened, and the batch is appended once
// those before it are (retry). Below Next the sequences were appended, but not
// as this batch or too long ago to be remembered (outcome unknown).
type OutOfOrderError struct {
	Producer ProducerID
	Epoch    ProducerEpoch
	First    Sequence // of the batch
	Next     Sequence // that the partition expects
}

func (e *OutOfOrderError) Error() string {
	return fmt.Sprintf("topic: producer %d epoch %d is out of order: sequence %d, expected %d", e.Producer, e.Epoch, e.First, e.Next)
}

// Is gives the error its outcome: retry for a gap, else unknown.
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

// NoLeaderError says that no leader of a partition took the records within the
// time that there was. Nothing happened: it matches raftlog.ErrRetry, and
// context.Canceled or DeadlineExceeded if the caller's context was the end.
type NoLeaderError struct {
	TopicPartition
	Err error // of the last attempt
}

func (e *NoLeaderError) Error() string {
	return fmt.Sprintf("topic: no leader of %v took the records: %s", e.TopicPartition, wire.ErrorText(e.Err))
}

// Is gives the error its outcome: retry.
func (e *NoLeaderError) Is(target error) bool { return target == raftlog.ErrRetry }

// Unwrap gives the last attempt's error, which is one of Retry.
func (e *NoLeaderError) Unwrap() error { return e.Err }

// PartialError says that some of the records of one call were appended and
// others were not. The positions that come with it tell which: the offset of
// those that were not, or may not be, appended is NoOffset.
type PartialError struct {
	Failed int // records
	Err    error
}

func (e *PartialError) Error() string {
	return fmt.Sprintf("topic: %d records were not appended: %s", e.Failed, wire.ErrorText(e.Err))
}

// Is gives the error its outcome: for the call as a whole it is unknown.
func (e *PartialError) Is(target error) bool { return target == raftlog.ErrOutcomeUnknown }

// Unwrap gives the error of the first part that failed, without its outcome.
func (e *PartialError) Unwrap() error { return wire.WithoutOutcome(e.Err) }

// BufferFullError says that there was no room for records in a producer. Nothing
// happened: it matches raftlog.ErrRetry, and context.Canceled or
// DeadlineExceeded if the call waited for room until its context ended.
type BufferFullError struct {
	Size int   // of the records, in bytes
	Used int   // of the buffer, when the call came
	Max  int   // ProducerConfig.MaxBufferedBytes
	Err  error // why the call did not go on waiting; nil if it did not wait: FailWhenFull
}

func (e *BufferFullError) Error() string {
	text := fmt.Sprintf("topic: no room for %d bytes in the producer: %d are used, up to %d may be (ProducerConfig.MaxBufferedBytes)", e.Size, e.Used, e.Max)
	if e.Err != nil {
		text += ": " + wire.ErrorText(e.Err)
	}
	return text
}

// Is gives the error its outcome: retry.
func (e *BufferFullError) Is(Target error) bool { return Target == raftlog.ErrRetry }

// Unwrap gives the end of the wait.
func (e *BufferFullError) Unwrap() error { return e.Err }
