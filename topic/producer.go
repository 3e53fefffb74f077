package topic

import (
	"context"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/producer"
	"github.com/stelelog/stele/topic/record"
)

// ProducerConfig configures a Producer. The zero value is an idempotent
// producer without a name.
type ProducerConfig struct {
	// Name makes the producer keep its identity across restarts: a newer
	// producer of that name fences this one where it writes. Up to 249 bytes.
	// On one node, the producer created last is the newer one. Across nodes it is
	// the last to claim the name, with Producer.Claim or its first write.
	// Default: none, each producer has a new identity.
	Name string
	// Anonymous switches idempotence off: nothing is deduplicated, one batch of
	// a partition is on its way at a time, and a batch whose outcome is unknown
	// is not repeated. Not together with Name.
	Anonymous bool
	// Codec compresses batches, each one for itself, where that makes them
	// smaller: CodecNone, CodecS2 or CodecZstd. Default CodecNone.
	Codec Codec
	// MaxBatchBytes bounds the records of a batch, in bytes; the topic's own
	// bound holds too. A larger record travels alone. 1 KiB to 1 MiB. Default
	// 1 MiB.
	MaxBatchBytes int
	// MaxBufferedBytes bounds the records that wait in the producer or are on
	// their way, as they count against MaxBatchBytes; beyond it calls wait for
	// room, in the order in which they came. A larger call is accepted when there
	// is nothing else. A call is accepted or rejected as a whole. For ProduceAsync,
	// records also count until their callback starts. 1 KiB to 1 GiB. Default 64 MiB;
	// on a stele.Node, an eighth of Config.MemoryBytes.
	MaxBufferedBytes int
	// FailWhenFull makes calls that would have to wait for room fail at once,
	// with a *BufferFullError.
	FailWhenFull bool
	// MaxInFlight is how many batches of a partition may await a quorum at once:
	// 1 to 5. Below cluster version 4, it is 1 for a remote leader. The default is 2,
	// so that one is written while the next fills, or 5 with AcksLeader.
	MaxInFlight int
	// Acks selects when records are acknowledged. The default is AcksQuorum.
	Acks Acks
}

// Acks selects when a producer reports success. At every level, the producer keeps
// sending records until a quorum has them, in order, and Flush and Close wait for
// that. Readers see only records that a quorum has.
//
// With AcksLeader and AcksNone, every position has the offset NoOffset, and a failure
// after the acknowledgement is only logged and counted in Stats.Lost. ProduceIf always
// waits for a quorum.
type Acks = record.Acks

const (
	// AcksQuorum waits until a majority of the replicas have synced the records.
	AcksQuorum = record.AcksQuorum
	AcksLeader = record.AcksLeader
	AcksNone   = record.AcksNone
)

// NewProducer returns a producer. Errors are Refused, or Retry once the manager is closed.
func (m *Manager) NewProducer(cfg ProducerConfig) (*Producer, error) {
	p, err := m.producers.New(producer.Config(cfg))
	return (*Producer)(p), err
}

// Producer writes records to topics. Its methods are safe for concurrent use.
//
// Records of calls that wait for the same partition travel together; an idle
// producer sends at once. What nobody answered is repeated, with the same sequence numbers
// and so without duplicates, until it is answered or the producer is closed.
// Calls to one partition that follow each other are appended in that order.
type Producer producer.Producer

// Produce appends records and returns where they are, in the order of records.
// They are durable on a quorum then, unless ProducerConfig.Acks asks for less.
// A record with a key goes to the partition
// that PartitionOf names, one without to any that has a leader; those without
// keys of one call stay together. Nothing of records is kept after the return.
//
// A call that fails leaves no hole: each partition appends a prefix, possibly
// empty, of the call's records for it.
//
// It waits, through changes of leaders, until ctx ends, or until CallTimeout of
// the manager if no leader took the records. That timeout restarts when their
// partition accepts earlier records and, if its leader is overloaded, when any
// partition does. A nil or empty records is no call.
//
// Errors: *TooLargeError, ErrKeyRequired, metastore.ErrTopicNotFound (after a linearizable
// read), metastore.ErrTopicDeleting, ErrTopicDeleted, ErrTopicIncarnationMismatch,
// *ValidationError, *FencedError, *NoLeaderError, *BufferFullError, metastore.ErrUnavailable,
// ErrClosed; *PartialError if the call's records went to several batches and only some of
// them arrived. When ctx ends the error matches ctx.Err(); it is Retry if the
// records were not on their way yet, else unknown: they may be appended later.
func (p *Producer) Produce(ctx context.Context, topic string, records ...Record) ([]Position, error) {
	return (*producer.Producer)(p).Produce(ctx, topic, records...)
}

// ProduceTo is Produce to one partition, whatever the keys are. For a partition
// that the topic does not have the error is a *NoPartitionError.
func (p *Producer) ProduceTo(ctx context.Context, topic string, partition uint32, records ...Record) ([]Position, error) {
	return (*producer.Producer)(p).ProduceTo(ctx, topic, partition, records...)
}

// ProduceAsync is Produce of one record that does not wait for the answer. done
// is called exactly once; nil ignores the result.
//
// What is not accepted (no such topic, too large, no room with FailWhenFull, a
// context that has ended) is told before ProduceAsync returns. Everything else
// is told in a goroutine of the producer, for one partition one after the other
// and in the order of the calls, and so of the offsets, refusals and expiries
// included. Only a record whose ctx ends is told of that at once, before those
// that it waited behind.
//
// A record counts against MaxBufferedBytes until its callback starts, so slow
// callbacks make ProduceAsync wait, or fail with FailWhenFull. A callback must
// therefore not wait for a goroutine that calls ProduceAsync. It may itself call
// any method of the producer except Close and Flush; such calls do not wait for
// other callbacks. A panic in a callback is recovered and logged with its stack.
//
// ProduceAsync itself waits for room in the producer, and where Produce would to
// find the topic, until ctx ends. The record must not change until done is
// called.
func (p *Producer) ProduceAsync(ctx context.Context, topic string, record Record, done func(Position, error)) {
	(*producer.Producer)(p).ProduceAsync(ctx, topic, record, done)
}

// ProduceToAsync is ProduceAsync to one partition, whatever the key is. For a
// partition that the topic does not have the error is a *NoPartitionError.
func (p *Producer) ProduceToAsync(ctx context.Context, topic string, partition uint32, record Record, done func(Position, error)) {
	(*producer.Producer)(p).ProduceToAsync(ctx, topic, partition, record, done)
}

// Flush waits until all that was produced before the call is answered, and the
// callbacks of it have returned. Calls beside it, and behind it, go on. What
// became of the records their own calls are told: the error is nil, or it
// matches ctx.Err() (Retry: nothing was ended by it).
func (p *Producer) Flush(ctx context.Context) error { return (*producer.Producer)(p).Flush(ctx) }

// Close refuses new calls, waits until what was produced is answered and the
// callbacks of it have returned, and ends the producer. If ctx ends first, what
// was not on its way ends with ErrClosed as Retry, what was as unknown, and
// Close returns an error that matches ctx.Err(). It is idempotent. It is not for
// callbacks, which it waits for.
func (p *Producer) Close(ctx context.Context) error { return (*producer.Producer)(p).Close(ctx) }

// ProduceIf appends records to a partition if its next offset is next. When it
// returns nil, the records are durable on a quorum at next, next+1, and so on.
// If the partition ends elsewhere, the error is a *ConflictError.
//
// The records are appended atomically. There must be at least one, and several
// must fit in a batch (ProducerConfig.MaxBatchBytes) or the error is a
// *TooLargeError. Keys do not choose the partition; see PartitionOf. Other errors
// are those of ProduceTo, and *metastore.ClusterVersionError during an upgrade.
// The producer's own retries never cause a conflict, but a new call after an
// unknown outcome may conflict with the first.
func (p *Producer) ProduceIf(ctx context.Context, tp TopicPartition, next storage.Offset, records ...Record) (err error) {
	return (*producer.Producer)(p).ProduceIf(ctx, tp, next, records...)
}

// Claim takes over the producer's name now instead of at its first write, and
// returns once that is durable on a quorum. Use it to fix the order of producers
// on different nodes: the last to claim a name wins.
//
// Older producers of the name on this node are fenced before Claim returns. One
// on another node is fenced when it writes to a partition that this producer has
// written to. A producer claims its name only once, so a repeated Claim neither
// takes it back nor confirms that it is still held. Without a Name, Claim does
// nothing.
//
// It returns a *FencedError if the producer is known to have been replaced, or
// ErrClosed. If ctx ends while it waits, the outcome is unknown: the claim
// continues until it succeeds or the producer is closed.
func (p *Producer) Claim(ctx context.Context) error { return (*producer.Producer)(p).Claim(ctx) }

// PartitionOf returns the partition, of a topic with n, for records with the
// key: the 31 low bits of MurmurHash2 of the key, seed 0x9747b28c, modulo n. It
// is the choice that Kafka's own producers make, and never changes. An n of 0
// means one partition.
func PartitionOf(key []byte, n uint32) uint32 { return producer.PartitionOf(key, n) }
