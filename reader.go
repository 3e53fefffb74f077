package stele

import (
	"context"
	"iter"
	"time"

	"github.com/stelelog/stele/topic"
)

// A Reader reads one partition of one topic incarnation; see [Node.NewReader].
//
// It uses the local replica if that is
// readable, and otherwise a remote one. Its high watermark never decreases. It sees no gaps, except
// those left by compaction and by the old records that [FromStart] lets expire. It therefore also returns
// the dead letters that a queue has redriven, which repeat earlier records and have the header stele-redrive.
//
// A node's loops over [Reader.Records] that have reached the end of a remote partition share one request.
//
// Only Close and HighWatermark may be called concurrently with other methods.
type Reader topic.Reader

func (r *Reader) engine() *topic.Reader { return (*topic.Reader)(r) }

// Records yields the records from the reader's offset on, and waits for more at the end of the
// partition. The caller may keep them. After a break, the reader continues after the last
// record yielded.
//
// The sequence ends with one error, which matches ctx.Err(), ErrTopicDeleted, ErrMissedDelete,
// *OutOfRangeError or ErrClosed. No record is yielded after ctx has ended or the reader is
// closed.
//
// A reader first fetches about 32 KiB, and then about 1 MiB at a time, so a first read of more than 32 KiB takes
// one more round trip. At the oldest record of a partition that has lost some, it fetches 1 MiB at once. Fetched
// records may still be yielded after retention or DeleteRecords has removed them. A new call uses what is left of
// a fetch for up to a second, which makes it cheap to take one record from each call.
func (r *Reader) Records(ctx context.Context) iter.Seq2[ReadRecord, error] {
	return r.engine().Records(ctx)
}

// Fetch returns at least one record, waiting if necessary, and advances the reader past the
// result. It returns up to about maxBytes, but always a whole first batch. The View is valid
// until the next call of Fetch or Records. Errors are those of Records.
func (r *Reader) Fetch(ctx context.Context, maxBytes int) (*View, error) {
	return r.engine().Fetch(ctx, maxBytes)
}

// Offset returns the offset of the next record.
func (r *Reader) Offset() Offset { return r.engine().Offset() }

// AppendTime returns when the record that Records yielded last was appended, by the leader's
// clock and to the millisecond. Before the first record it returns the zero time.
func (r *Reader) AppendTime() time.Time { return r.engine().AppendTime() }

// HighWatermark returns the highest watermark that the reader has seen: the offset after the
// last readable record. It may be called concurrently with reads, to monitor lag.
func (r *Reader) HighWatermark() Offset { return r.engine().HighWatermark() }

// Close closes the reader. Blocked and later calls return ErrClosed. It is idempotent.
func (r *Reader) Close() { r.engine().Close() }

// String names the partition.
func (r *Reader) String() string { return r.engine().String() }
