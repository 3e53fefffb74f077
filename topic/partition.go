package topic

import (
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/batch"
	"github.com/stelelog/stele/topic/internal/partition"
)

// PartitionConfig describes one replica of one partition. A zero field has its
// default.
type PartitionConfig struct {
	// Topic and Partition name it in errors.
	Topic     string
	Partition uint32
	// Incarnation is the life of the topic. Required.
	Incarnation storage.Incarnation
	// Codec compresses the batches that are made here. Default: CodecNone.
	Codec Codec
	// MaxPendingBytes bounds the records that wait for a quorum, in bytes: 1 B
	// to 1 GiB. What comes alone always fits. Default 32 MiB.
	MaxPendingBytes int
	// MaxInFlight bounds the entries that the group has at once: 1 to 65,536.
	// Default 256.
	MaxInFlight int
	// MaxInFlightBytes bounds their records, in bytes: 1 B to 1 GiB. It is to
	// be well below the group's own bound, which refuses where this one waits.
	// Default 4 MiB.
	MaxInFlightBytes int
	// Clock stamps batches. Default: the machine's.
	Clock clock.Clock
	// OnLogStart is told that this replica's log begins later now, and how many
	// bytes of files that let go, from the group's goroutine: it must not block.
	// Default: nobody is.
	OnLogStart func(start storage.LogStart, bytes int64)
	// Builders are shared by the partitions of a node. Default: its own.
	Builders *Builders
}

// Group is what a partition needs of its raft group; *raftlog.Group is one.
type Group interface {
	// Propose calls done exactly once, never from within Propose.
	Propose(data []byte, done func(raftlog.Proposal))
	// Readable reports whether a watermark may be shown.
	Readable() (storage.Index, bool)
	Log() *storage.Log
}

// NewPartition makes the state machine to open a group with. It does nothing
// until Bind.
func NewPartition(cfg PartitionConfig) (*Partition, error) {
	p, err := partition.New(partition.Config{
		Topic: cfg.Topic, Partition: cfg.Partition, Incarnation: cfg.Incarnation, Codec: cfg.Codec,
		MaxPendingBytes: cfg.MaxPendingBytes, MaxInFlight: cfg.MaxInFlight, MaxInFlightBytes: cfg.MaxInFlightBytes,
		Clock: cfg.Clock, OnLogStart: cfg.OnLogStart, Builders: (*batch.Builders)(cfg.Builders),
	})
	return (*Partition)(p), err
}

// Partition is one replica of one partition on this node. It is the state
// machine of its group, and the way for records in and out.
//
// Its methods are safe for concurrent use, except that Apply and Applied are
// the group's to call. It owns no goroutine and closes no group.
type Partition partition.Partition

// Retire closes the partition for a deletion with a grace: once done was called with
// nil, no record is appended to it, on any replica, unless a Restore of the same or a
// later deletion is. It may be repeated. An error of outcome Retry says that it may
// not be closed: such a one was appended before. See Append for how done is called.
// The cluster must be of version 3.
func (p *Partition) Retire(number uint64, done func(error)) error {
	return (*partition.Partition)(p).Retire(number, done)
}

// Restore opens the partition, which was closed for a deletion with a grace: once
// done was called with nil, it takes records. It may be repeated. ErrSealed if the
// partition has ended. See Retire.
func (p *Partition) Restore(number uint64, done func(error)) error {
	return (*partition.Partition)(p).Restore(number, done)
}

// Bind joins the partition to its open group. It must follow the opening of
// the group at once, since applying waits for it, and only the first call
// counts; where the opening fails, call Close instead. It reads no file.
func (p *Partition) Bind(g Group) { (*partition.Partition)(p).Bind(g) }

// Close ends the calls that wait with ErrPartitionClosed, and refuses all
// later ones. Records that were proposed are answered by the group, which is
// to be closed after it. It is idempotent.
func (p *Partition) Close() { (*partition.Partition)(p).Close() }

// Incarnation is the life of the topic that the partition belongs to.
func (p *Partition) Incarnation() storage.Incarnation { return (*partition.Partition)(p).Incarnation() }

// Append appends records of a producer, or of nobody in particular (zero
// ProducerBatch: nothing is deduplicated, and the records of several calls
// share batches). They must fit one batch (see Fitting), else the error is a
// *TooLargeError. Nothing of records is kept after the return.
//
// With an error nothing happened and done is not called. Else done is called
// exactly once, from a goroutine of the group or of Close, and must not block:
// the records are synced by a quorum and have offsets, or it says what became
// of them. Calls that follow each other are appended in their order. A
// producer has at most RememberedBatches calls in flight, and repeats a batch
// as it was.
//
// Errors: ErrOverloaded, ErrPartitionClosed, *TooLargeError; in the Ack also
// *raftlog.NotLeaderError and others of raftlog, ErrSealed, ErrUnknownProducer,
// *FencedError, *OutOfOrderError.
func (p *Partition) Append(producer ProducerBatch, records []Record, done func(Ack)) error {
	return (*partition.Partition)(p).Append(producer, records, func(a partition.Ack) { done(Ack(a)) })
}

// AppendBatch is Append for a batch that another node has encoded, with the
// same promises. data belongs to the group from then on, even after an
// unknown outcome, and its append stamp is written into it here: a repetition
// needs bytes of its own. Small anonymous batches join others.
//
// Errors, besides those of Append: ErrCorruptBatch,
// ErrTopicIncarnationMismatch.
func (p *Partition) AppendBatch(data []byte, done func(Ack)) error {
	return (*partition.Partition)(p).AppendBatch(data, func(a partition.Ack) { done(Ack(a)) })
}

// SetLogStart has the partition begin at start on all replicas, where a segment
// of the log on this one does (see storage.Log.SegmentStart): records below it are
// gone for good. It may be repeated, and a start that the log has passed changes
// nothing. See Append for how done is called, and package documentation for
// retention. The cluster must be of version 3.
func (p *Partition) SetLogStart(start storage.LogStart, done func(error)) error {
	return (*partition.Partition)(p).SetLogStart(start, done)
}

// Seal ends the partition: once done was called with nil, no record is ever
// appended to it again, on any replica. It may be repeated. See Append for
// how done is called.
func (p *Partition) Seal(done func(error)) error { return (*partition.Partition)(p).Seal(done) }

// Apply decides about committed entries; see raftlog.StateMachine. The first
// records that a reopened replica is given make it read the end of its log.
func (p *Partition) Apply(entries []raftlog.Entry, results []raftlog.Result) error {
	return (*partition.Partition)(p).Apply(entries, results)
}

// Applied publishes what is in the log now, writes the snapshot that is due,
// and wakes readers; see raftlog.StateMachine.
func (p *Partition) Applied(index storage.Index) { (*partition.Partition)(p).Applied(index) }

// Fetch reads batches from this replica, as far as its high watermark, into
// buf, which it grows if needed. It does not wait: at the watermark Data is
// empty. The caller owns what it returns.
//
// Errors: *BehindError, ErrNotReadable, ErrPartitionClosed, *storage.DamageError
// (all Retry: another replica, or later), and *OutOfRangeError (Refused).
func (p *Partition) Fetch(req FetchRequest, buf []byte) (Fetched, error) {
	f, err := (*partition.Partition)(p).Fetch(partition.FetchRequest(req), buf)
	return Fetched(f), err
}

// HighWatermark is the first offset that may not be read yet on this replica.
// The error is ErrNotReadable or ErrPartitionClosed.
func (p *Partition) HighWatermark() (storage.Offset, error) {
	return (*partition.Partition)(p).HighWatermark()
}

// Changed returns a channel that is closed when the watermark has moved, may
// be shown, or never will. Take it before looking at the watermark:
//
//	for {
//		changed := p.Changed()
//		f, err := p.Fetch(...)
//		if there is nothing yet { <-changed or ctx; continue }
//	}
func (p *Partition) Changed() <-chan struct{} { return (*partition.Partition)(p).Changed() }

// Wake closes the channel of Changed: call it when the group's status changes.
// It does not block.
func (p *Partition) Wake() { (*partition.Partition)(p).Wake() }

var _ raftlog.StateMachine = (*Partition)(nil)

// Ack is what became of the records of one Append: with Err nil they are at
// Base, Base+1, ... in the order in which they were given, and were synced by
// a quorum.
type Ack struct {
	Base  storage.Offset
	Count int
	// Err is nil or has an outcome: see raftlog.OutcomeOf.
	Err error
}

// FetchRequest asks for records.
type FetchRequest struct {
	// From is the offset of the first record wanted.
	From storage.Offset
	// MaxBytes bounds the answer, but for its first batch. At least 1.
	MaxBytes int
	// Seen is the highest watermark that the reader was shown, by any replica.
	Seen storage.Offset
}

// Fetched is an answer to a FetchRequest.
type Fetched struct {
	// Data are whole batches back to back, from the one that holds From on,
	// with their base offsets: see ReadBatch. The first may begin below From.
	// On a compacted topic, offsets may be missing before and within batches.
	// It lies in the buffer that the caller gave or in its successor.
	Data []byte
	// Buf is the buffer to give to the next Fetch, once Data is not used any
	// more.
	Buf []byte
	// Start is the first offset that the partition holds.
	Start storage.Offset
	// HighWatermark is the first offset that may not be read yet.
	HighWatermark storage.Offset
	// Next is where to go on.
	Next storage.Offset
}

const (
	// RememberedBatches is how many batches of a producer a partition knows
	// the offsets of: more than these may not be in flight at once.
	RememberedBatches = partition.RememberedBatches
	// MaxProducers is how many producers a partition remembers; the one that
	// has not written for longest is forgotten first.
	MaxProducers = partition.MaxProducers
	// ProducerExpiry is how long it remembers one that does not write, by the
	// append stamps of the partition's batches.
	ProducerExpiry = partition.ProducerExpiry
)

// NewProducers returns the state of a partition without entries.
func NewProducers() *Producers { return (*Producers)(partition.NewProducers()) }

// Producers is what a partition remembers of its producers: enough to append
// each of their batches once (P4). It is a pure function of the entries
// applied to it, alike on all replicas, and not safe for concurrent use.
//
// A batch is repeated as it was: the same sequences in the same grouping. The
// rules, of which the first that fits holds:
//
//	producer   epoch    first sequence          decision
//	anonymous                                   append
//	may be forgotten                            ErrUnknownProducer
//	new                 0                       append
//	new                 not 0                   *OutOfOrderError
//	known      older                            *FencedError
//	known      newer    0                       append, the older epoch ends
//	known      newer    not 0                   *OutOfOrderError
//	known      same     next                    append
//	known      same     of a remembered batch   duplicate, with its offset
//	known      same     other                   *OutOfOrderError
//
// A forgotten producer must not be taken for a new one, or the repetition of
// its first batch would be appended twice and its older epochs would come
// back. Ids and epochs only grow, so two numbers tell: one whose id was made
// after every forgotten id, or whose epoch is above every forgotten epoch, is
// new. All others have to obtain a new identity.
type Producers partition.Producers

// Len is the number of producers remembered.
func (p *Producers) Len() int { return (*partition.Producers)(p).Len() }

// Advance tells the append stamp of the next batch and forgets who has not
// written for ProducerExpiry. Of stamps that go back, the latest counts.
func (p *Producers) Advance(stamp int64) { (*partition.Producers)(p).Advance(stamp) }

// Rewind applies a KindRewind batch: it sets the time back to stamp, in Unix
// milliseconds, so that producers expire again. A later stamp has no effect.
func (p *Producers) Rewind(stamp int64) { (*partition.Producers)(p).Rewind(stamp) }

// Check decides about a batch of count records: append it (duplicate false,
// then call Appended), it is a duplicate of the batch at base, or it is
// refused with err. It changes nothing.
func (p *Producers) Check(b ProducerBatch, count uint32) (base storage.Offset, duplicate bool, err error) {
	return (*partition.Producers)(p).Check(b, count)
}

// Appended records that a batch which Check let pass was appended at base.
func (p *Producers) Appended(b ProducerBatch, count uint32, base storage.Offset) {
	(*partition.Producers)(p).Appended(b, count, base)
}
