package stele

import (
	"context"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// Types for topics, producers and readers. Packages [topic] and [metastore] have their full
// documentation.
type (
	// Record has a Key and a Value ([]byte, where nil differs from empty), Headers and a
	// Timestamp. The timestamp is stored in milliseconds, defaults to the current time and does
	// not affect retention.
	//
	// Methods: [record.Record.Size].
	Record = topic.Record
	// Header is a Key (string) and a Value ([]byte) attached to a record. Keys may repeat, and
	// order is kept.
	Header = topic.Header
	// Offset is a record's position in its partition, an int64. Offsets start at 0 and have no
	// gaps unless the topic is compacted.
	Offset = storage.Offset
	// Position holds the Partition and Offset at which a record was appended.
	Position = topic.Position
	// TopicPartition holds a Topic name and a Partition number, counted from 0.
	TopicPartition = topic.TopicPartition
	// TopicConfig configures a new topic. The zero value is valid.
	//
	//	Partitions      1 to 10,000; default 1
	//	Replicas        copies of each partition; default 3, or fewer in a smaller cluster
	//	MaxBatchBytes   size of a stored batch, 1 KiB to 16 MiB; default 1 MiB
	//	MaxRecordBytes  size of a record, up to 16 MiB (the default)
	//	Retention       when old records are deleted; default never
	//	Compact         keep only the latest record of each key
	//	TombstoneAge    how long a compacted topic keeps a tombstone; default 24 h
	//	MinCompactionLag  how long a new record is exempt from compaction; default 0
	//	MaxCompactionLag  how long a new record waits at most for compaction; default TombstoneAge
	//	Properties      up to 4 KiB of text, in which package topic/kafka keeps its configurations
	//
	// DeduplicationWindow is how long the message IDs of Producer.ProduceOnce are remembered:
	// 1 s to 30 days. By default the topic takes none.
	TopicConfig = metastore.TopicConfig
	// Retention limits each partition by Age (a time.Duration, 1 s or more) and by Bytes on
	// disk. The oldest records are deleted when either limit is exceeded. Zero means no limit.
	//
	// Methods: [metastore.Retention.IsZero].
	Retention = metastore.Retention
	// Topic describes a topic: its Name, State, Config (with defaults filled in) and
	// Partitions, each with its Replicas. Incarnation is a unique ID that distinguishes it from
	// earlier topics of the same name. Do not modify its slices.
	//
	// Methods: [metastore.Topic.CheckWritable], [metastore.Topic.EarlierPartitions],
	// [metastore.Topic.HasGaps], [metastore.Topic.IsSystem], [metastore.Topic.Refusal].
	Topic = metastore.Topic
	// TopicState is the type of Topic.State, such as [TopicActive].
	//
	// Methods: [metastore.TopicState.Kept].
	TopicState = metastore.TopicState
	// Deletion describes the soft deletion of a topic. At is the time of the deletion and Until
	// the end of its grace period, both in Unix milliseconds.
	Deletion = metastore.Deletion
	// DeleteOption is an option of [Node.DeleteTopic]; see [WithGrace].
	DeleteOption = topic.DeleteOption
	// Producer writes records to topics; see [Node.NewProducer]. It is safe for concurrent use.
	// The main methods are:
	//
	//	Produce(ctx, topic, records...) ([]Position, error)               partitions by key
	//	ProduceTo(ctx, topic, partition, records...) ([]Position, error)
	//	Flush(ctx) error
	//	Close(ctx) error
	//
	// Methods: [topic.Producer.Claim], [topic.Producer.Close], [topic.Producer.Flush],
	// [topic.Producer.Produce], [topic.Producer.ProduceAsync], [topic.Producer.ProduceIf],
	// [topic.Producer.ProduceOnce], [topic.Producer.ProduceTo], [topic.Producer.ProduceToAsync].
	Producer = topic.Producer
	// ProducerConfig configures a Producer. The zero value is an idempotent producer that waits
	// for a quorum.
	//
	//	Name              fences earlier producers of the same name; default none
	//	Anonymous         disables idempotence
	//	Codec             compression; default CodecNone, recommended CodecAuto
	//	Acks              default AcksQuorum
	//	MaxBatchBytes     1 KiB to 1 MiB (the default)
	//	MaxBufferedBytes  records queued or in flight; default an eighth of Config.MemoryBytes
	//	FailWhenFull      return a *BufferFullError instead of waiting for buffer space
	//	MaxInFlight       batches per partition, 1 to 5; default 2, or 5 with AcksLeader
	ProducerConfig = topic.ProducerConfig
	// Reader reads one partition; see [Node.NewReader]. Records(ctx) iterates over [ReadRecord]
	// values and waits for new ones, and Fetch returns a [View]. Only Close and HighWatermark
	// may be called concurrently with other methods.
	//
	// Methods: [topic.Reader.AppendTime], [topic.Reader.Close], [topic.Reader.Fetch],
	// [topic.Reader.HighWatermark], [topic.Reader.Offset], [topic.Reader.Records].
	Reader = topic.Reader
	// View iterates over the records returned by Reader.Fetch without copying them.
	// It is valid until the reader's next Fetch or Records call.
	//
	// Methods: [topic.View.AppendTime], [topic.View.Bytes], [topic.View.End], [topic.View.Err],
	// [topic.View.Next], [topic.View.Offset], [topic.View.Record].
	View = topic.View
	// Start is the position at which reading begins: [FromStart] (the zero value), [FromEnd],
	// [FromOffset] or [FromTime].
	Start = topic.Start
	// Operation describes a unit of work to Config.Trace. Name is "produce", "forward",
	// "commit", "fetch", "create topic" or "delete topic", and with Config.Propagator also
	// "transaction" or "process". The other fields are Topic, Partition (-1 if none), Records,
	// Bytes, Leader, Consumer and Offset.
	Operation = topic.Operation
	// BufferFullError reports that a producer's buffer had no space for Size more bytes, with
	// Used of Max bytes in use. The outcome is Retry.
	BufferFullError = topic.BufferFullError
	// Codec is the compression of record batches: [CodecNone], [CodecS2], [CodecZstd] or [CodecAuto].
	Codec = topic.Codec
	// Acks selects when a producer reports success; see [AcksQuorum].
	Acks = topic.Acks
)

// Acknowledgement levels; see [topic.Acks].
const (
	AcksQuorum Acks = topic.AcksQuorum // synced by a majority; the default
	AcksLeader Acks = topic.AcksLeader // synced by the leader
	AcksNone   Acks = topic.AcksNone   // buffered by the producer
)

// States of a topic. A topic whose deletion is complete is not found.
const (
	TopicActive    TopicState = metastore.TopicActive
	TopicDeleting  TopicState = metastore.TopicDeleting  // being deleted permanently
	TopicRetiring  TopicState = metastore.TopicRetiring  // being soft-deleted
	TopicRetired   TopicState = metastore.TopicRetired   // soft-deleted, within its grace period; see Node.UndeleteTopic
	TopicRestoring TopicState = metastore.TopicRestoring // being undeleted
)

// Compression codecs.
const (
	CodecNone Codec = topic.CodecNone
	CodecS2   Codec = topic.CodecS2
	CodecZstd Codec = topic.CodecZstd
	CodecAuto Codec = topic.CodecAuto // S2 for the batches on which it pays
)

// NoOffset marks the positions returned with a [PartialError] whose records were not,
// or may not have been, appended. With [AcksLeader] and [AcksNone], all positions have it.
const NoOffset Offset = topic.NoOffset

// PartitionOf returns the partition that producers choose for key in a topic with n
// partitions. The mapping matches Kafka's default and never changes. An n of 0 means
// one partition, as in [TopicConfig].
func PartitionOf(key []byte, n uint32) uint32 { return topic.PartitionOf(key, max(n, 1)) }

// FromStart starts at the oldest retained record.
func FromStart() Start { return topic.FromStart() }

// FromOffset starts at offset o.
func FromOffset(o Offset) Start { return topic.FromOffset(o) }

// FromTime starts at the first record appended at or after t, or at the end if there is none.
// It compares append times, not Record.Timestamp. The partition's leader assigns them in
// milliseconds and they never decrease, so all nodes find the same record.
func FromTime(t time.Time) Start { return topic.FromTime(t) }

// FromEnd starts after the last record acknowledged before the reader is opened.
func FromEnd() Start { return topic.FromEnd() }

// CreateTopic creates a topic and returns when all its partitions have leaders. If ctx ends
// first, the outcome is Unknown and the topic may exist.
//
// Errors include ErrTopicExists (names are compared ignoring case), ErrTooFewNodes and
// *InvalidError.
func (n *Node) CreateTopic(ctx context.Context, name string, cfg TopicConfig) (Topic, error) {
	p, err := n.serving(ctx, "Node.CreateTopic")
	if err != nil {
		return Topic{}, err
	}

	n.awaitPlacement(ctx, p, cfg)
	return withVersion(ctx, n, p, func() (Topic, error) { return p.topics.CreateTopic(ctx, name, cfg) })
}

// DescribeTopic returns the named topic. It returns ErrTopicNotFound only after a linearizable
// read of the metadata.
func (n *Node) DescribeTopic(ctx context.Context, name string) (Topic, error) {
	p, err := n.serving(ctx, "Node.DescribeTopic")
	if err != nil {
		return Topic{}, err
	}
	return p.topics.DescribeTopic(ctx, name)
}

// ListTopics returns all topics, sorted by name. The result reflects every change acknowledged
// before the call. It includes soft-deleted topics during their grace period; see Topic.State.
func (n *Node) ListTopics(ctx context.Context) ([]Topic, error) {
	p, err := n.serving(ctx, "Node.ListTopics")
	if err != nil {
		return nil, err
	}

	all, err := p.topics.ListTopics(ctx)
	return slices.DeleteFunc(all, unlisted), err
}

func unlisted(t Topic) bool { return t.IsSystem() || reserved.IsHidden(t.Name) }

// Topics returns the topics in this node's copy of the metadata, sorted by name. Unlike
// [Node.ListTopics] it needs no quorum, and may be stale. The result is empty until the node
// has received the metadata. Do not modify the topics' slices.
func (n *Node) Topics() []Topic {
	p := n.parts.Load()
	if p == nil {
		return nil
	}
	return slices.DeleteFunc(p.meta.Topics(), unlisted)
}

// DeleteTopic deletes a topic. When it returns nil, nothing more is appended to the topic and
// its name is free. If a partition has no quorum, the outcome is Unknown: the topic rejects
// records, and the deletion completes when the quorum returns.
//
// With a grace period ([WithGrace] or Config.DeleteGrace) the topic is soft-deleted, and
// [Node.UndeleteTopic] can restore it until the period ends. It keeps its name, records and
// replicas, which still count toward limits and can be moved. Writes, reads and CreateTopic
// with its name fail with a *TopicRetiredError. Deleting it again never shortens the period,
// except that a deletion without a grace period is immediate.
//
// A soft deletion fails with a *ClusterVersionError if a member does not support it.
//
// If the cluster is archived, it first waits for a point with the topic's last records: for up
// to 5 s, or a third of the time that ctx has left. Without one, it logs a warning and deletes.
func (n *Node) DeleteTopic(ctx context.Context, name string, opts ...DeleteOption) error {
	return n.perform(ctx, "Node.DeleteTopic", func(p *parts) error { return p.topics.DeleteTopic(ctx, name, opts...) })
}

// WithGrace makes DeleteTopic soft-delete the topic for a grace period of 1 s to 10 years. Zero
// deletes it permanently, overriding Config.DeleteGrace.
func WithGrace(grace time.Duration) DeleteOption { return topic.WithGrace(grace) }

// UndeleteTopic restores a soft-deleted topic during its grace period, with the same
// incarnation, records and offsets. When it returns nil, the topic can be written and read, and
// retention applies as usual. It does nothing if the topic is not deleted.
//
// Readers and producers that used the topic have failed with ErrTopicDeleted, or do so at their
// next call. New ones can continue from the same offsets.
//
// After the grace period, the error is ErrTopicNotFound or ErrTopicDeleted. If ctx ends or a
// partition has no quorum, the outcome is Unknown: an undeletion that has begun completes when
// the quorum returns, even after the grace period. The call is idempotent.
//
// A race with the end of the grace period is decided once for the whole cluster.
func (n *Node) UndeleteTopic(ctx context.Context, name string) (Topic, error) {
	p, err := n.serving(ctx, "Node.UndeleteTopic")
	if err != nil {
		return Topic{}, err
	}
	return p.topics.UndeleteTopic(ctx, name)
}

// UpdateTopic changes a topic's configuration and returns the updated topic. When it returns
// nil, the change is durable on a quorum. Other nodes apply it a moment later. Records that
// are already stored are not checked against new limits.
//
// It calls change with the current configuration, and again if another change intervenes.
// change may set any field but Partitions and Replicas; see [Node.AddPartitions] and
// [Node.SetReplicas]. Zero selects a field's default. Clearing Compact also clears the fields
// that require it, and restores no records.
//
// Errors include ErrTopicNotFound, *InvalidError and *ClusterVersionError. If ctx ends, the
// outcome is Unknown.
func (n *Node) UpdateTopic(ctx context.Context, name string, change func(*TopicConfig)) (Topic, error) {
	return request(ctx, n, "Node.UpdateTopic", func(p *parts) (Topic, error) { return p.topics.UpdateTopic(ctx, name, change) })
}

// SetRetention changes a topic's retention and returns the updated topic. When it returns nil,
// the change is durable on a quorum, and expired records are deleted from all replicas within
// seconds. Raising a limit does not restore deleted records.
//
// Errors include ErrTopicNotFound, *InvalidError and *ClusterVersionError. If ctx ends, the
// outcome is Unknown. The call is idempotent.
func (n *Node) SetRetention(ctx context.Context, name string, r Retention) (Topic, error) {
	return request(ctx, n, "Node.SetRetention", func(p *parts) (Topic, error) { return p.topics.SetRetention(ctx, name, r) })
}

// SetDeduplicationWindow changes how long a topic remembers the message IDs of
// Producer.ProduceOnce, and returns the updated topic. The window is 1 s to 30 days, or 0 to
// refuse message IDs. It also applies to the IDs that are still remembered. When the call
// returns nil, the change is durable on a quorum.
//
// Errors include ErrTopicNotFound, *InvalidError and *ClusterVersionError. If ctx ends, the
// outcome is Unknown. The call is idempotent.
//
// The new window also applies to the IDs that a partition still holds at its next ProduceOnce.
func (n *Node) SetDeduplicationWindow(ctx context.Context, name string, window time.Duration) (Topic, error) {
	return request(ctx, n, "Node.SetDeduplicationWindow", func(p *parts) (Topic, error) {
		if err := p.meta.Barrier(ctx); err != nil { // the local metadata may show an earlier topic of this name
			return Topic{}, err
		}

		t, err := p.meta.FindTopic(ctx, name)
		if reserved.HoldsMachine(&t) {
			err = &InvalidError{Field: "topic", Value: name, Allowed: reserved.Allowed}
		}
		if err != nil {
			return Topic{}, err
		}

		return p.meta.SetDeduplicationWindow(ctx, t.Incarnation, window)
	})
}

// NewProducer returns a producer. By default, it acknowledges records once a quorum has synced
// them, and its retries create no duplicates. Close the producer to flush it.
func (n *Node) NewProducer(cfg ProducerConfig) (*Producer, error) {
	p, err := n.ready()
	if err != nil {
		return nil, err
	}

	if cfg.MaxBufferedBytes == 0 {
		cfg.MaxBufferedBytes = n.cfg.limits().Producer
	}
	return p.topics.NewProducer(cfg)
}

// NewReader returns a reader of one partition, which may be stored on any node. The reader must
// be closed. ctx bounds only the call.
func (n *Node) NewReader(ctx context.Context, tp TopicPartition, start Start) (*Reader, error) {
	p, err := n.serving(ctx, "Node.NewReader")
	if err != nil {
		return nil, err
	}
	return p.topics.NewReader(ctx, tp, start)
}
