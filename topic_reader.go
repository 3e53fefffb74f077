package stele

import (
	"context"
	"iter"
	"time"

	"github.com/stelelog/stele/internal/feature/scan"
)

// TopicReaderConfig configures a TopicReader.
type TopicReaderConfig struct {
	// Topics lists the topics to read. It is required.
	Topics []string
	// Start is the position in each partition of a topic that Cursor does not cover.
	// The default is FromStart; any other value needs all partitions to be available.
	// Partitions added later are always read from their start.
	Start Start
	// Cursor, if not empty, continues where an earlier reader stopped. It must cover
	// at least one of Topics.
	Cursor Cursor
	// StopAtEnd ends the iteration after the records acknowledged before the reader
	// was opened. A partition that is unavailable at that time is read up to the end
	// it has when it returns. If compaction replaces unread records meanwhile, the end
	// moves to include their replacements.
	StopAtEnd bool
	// SkipRemoved continues at the oldest record, with a logged warning, when
	// retention has passed the reader. By default that is an *OutOfRangeError.
	// It suppresses ErrMissedDelete in the same way.
	SkipRemoved bool
	// RequireComplete is for a view that must hold all records of its topics, and no others.
	// NewTopicReader then fails with ErrIncomplete if there is no cursor for a topic whose first records
	// have been removed, or if a forced recovery has lost records that the cursor had passed. A
	// compacted topic counts as complete, even if it has a retention.
	//
	// NewTopicReader waits for all partitions that it has to check. Start and SkipRemoved must not be set.
	RequireComplete bool
}

// A TopicReader reads all partitions of some topics; see [Node.NewTopicReader]. It stores nothing in
// the cluster. To continue later, save its [Cursor]. To share partitions between processes, use a [Consumer].
//
// Only Close, Lag and WaitCaughtUp may be called concurrently
// with its other methods.
//
// It skips the dead letters that a queue has redriven, because they repeat earlier records.
//
// A partition's turn lasts up to 1,000 records or about 100 ms, and each partition has a goroutine. A
// reader or consumer buffers up to a quarter of its share of memory, plus about one read per node. A
// read is at most 512 KiB, but at least one batch.
//
// FromStart promises all of a partition that is still complete, and otherwise the records written after
// NewTopicReader. If older ones expire unread, the reader logs a warning; a Cursor allows that only in the
// partitions of which it has read nothing. NewTopicReader waits briefly for a slow or unavailable partition,
// whose start is otherwise fixed when it responds.
type TopicReader scan.Reader

func (r *TopicReader) engine() *scan.Reader { return (*scan.Reader)(r) }

// Records returns an iterator over the remaining records, which the caller may
// keep. Each partition's records are in order; partitions take turns. Without
// StopAtEnd it waits for new records.
//
// An error ends the iteration. After ctx ends or the loop breaks, another call
// continues with the next record. Other errors are permanent, such as
// ErrTopicDeleted, *OutOfRangeError and ErrClosed.
func (r *TopicReader) Records(ctx context.Context) iter.Seq2[TopicRecord, error] {
	return r.engine().Records(ctx)
}

// Cursor returns the position after the last record yielded. It may be called inside
// the loop, after an error and after Close. Just after NewTopicReader, it may wait up to about
// a second for a partition whose start is not fixed yet.
func (r *TopicReader) Cursor() Cursor { return r.engine().Cursor() }

// AppendTime returns when the last record yielded was appended, by its leader's clock and
// to the millisecond. Before the first record it returns the zero time.
func (r *TopicReader) AppendTime() time.Time { return r.engine().AppendTime() }

// WaitCaughtUp returns nil once the body of the loop over Records has finished every record that
// was acknowledged, on any node, before the call. Reading the state that the loop builds is then
// linearizable for each partition. The state may also include later records.
//
// It covers partitions that were added later, and the records of a transaction whose commit has returned,
// with the exception of [Tx.Commit]. It does not cover records before Start or Cursor, those that
// SkipRemoved skips, or those of AcksLeader, AcksNone and Accept that are not yet committed.
//
// Any number of goroutines may call it, and concurrent calls share their requests. Do not call it
// in the loop's body, which would wait for itself. It needs a majority of the metadata's voters and
// of each partition's replicas. It waits for those until ctx ends, or for about Config.CallTimeout
// of the node if ctx has no deadline. It waits for the loop, also for its first start, until ctx ends.
//
//	Retry    ctx ended; the cluster is unavailable; no loop has run for a second since the last
//	         one ended; ErrClosed
//	Refused  ErrTopicDeleted, even if the topic was created again; *InvalidError
//	         with StopAtEnd
//
// Once Records has failed permanently or the topic is deleted, the error also matches
// ErrClosed, for which HTTPStatus gives 503.
func (r *TopicReader) WaitCaughtUp(ctx context.Context) error { return r.engine().WaitCaughtUp(ctx) }

// Lag returns how many records the body of the loop over Records has yet to finish, among those that
// were acknowledged before the call. In a compacted topic it counts offsets, so it includes the records
// that compaction has removed. With StopAtEnd it also counts the records after the reader's end.
//
// Any goroutine may call it, including the loop's body. It does not wait for the loop, and works while no
// loop runs. It shares the requests of WaitCaughtUp, and so needs the same majorities and fails in
// the same way when the cluster is unavailable, the topic is deleted or the reader is closed.
func (r *TopicReader) Lag(ctx context.Context) (int64, error) { return r.engine().Lag(ctx) }

// Close releases the reader and interrupts Records and WaitCaughtUp. It is idempotent.
func (r *TopicReader) Close() { r.engine().Close() }
