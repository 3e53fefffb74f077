package stele

import (
	"context"

	enginegroup "github.com/stelelog/stele/internal/feature/group"
)

// A Consumer is a member of a consumer group; see [Node.NewConsumer]. Run calls a handler for each
// record and commits the offsets. Poll and Commit give manual control.
//
// Only one call of Poll or Run may be in progress;
// its other methods are safe for concurrent use. For parallelism, set ConsumerConfig.Concurrency
// or open more consumers.
type Consumer enginegroup.Consumer

func (c *Consumer) engine() *enginegroup.Consumer { return (*enginegroup.Consumer)(c) }

// Run calls handler for each record, and commits in the background the records for which
// it returned nil. The handler's context ends with ctx, or when the partition is lost; in
// the latter case its result is ignored.
//
// Run handles one record at a time unless ConsumerConfig.Concurrency is above 1. It then keeps
// the order of each key, and commits a partition up to its first unfinished record.
//
// If the handler fails or panics, its record is retried as ConsumerConfig.RetryDelay describes. By
// default it is not, and Run returns an error that wraps a *group.RecordError. With ConsumerConfig.DeadLetter,
// no failure of a handler ends Run. The handler may change its record: a retry and a dead letter
// get the original.
//
// Run always returns an error: that one, or one of Poll. It first waits for running handlers
// and commits the processed records, for up to two seconds if ctx has ended. A failed record
// and those after it are delivered again, to the next Run or the next owner. The consumer
// stays in the group until Close, or for ConsumerConfig.IdleTimeout.
//
// With Concurrency, a record that waits behind a busy key counts 256 bytes more than its size. A
// partition pauses when 1 MiB waits, and all partitions pause when 16 MiB waits in total.
// A partition also pauses 10,000 records past an unfinished one, or while Concurrency records are being
// retried.
func (c *Consumer) Run(ctx context.Context, handler func(context.Context, ConsumerRecord) error) error {
	return c.engine().Run(ctx, handler)
}

// Poll waits for records and returns at least one. Each partition's records are in
// order, and partitions take turns. Calling Poll declares that the application has
// finished with earlier records, even if ctx has ended: AutoCommit commits them, their
// partitions may move, and the next owner repeats what was not committed.
//
// Poll rides out failures of other nodes. After ctx ends or an *OutOfRangeError,
// the consumer remains usable. ErrTopicDeleted and ErrClosed are permanent.
//
// A turn ends after MaxPollRecords records, 1 MiB or about 100 ms. If the backlogs do not fit the
// consumer's buffers together, only the time or the end of a read ends it.
func (c *Consumer) Poll(ctx context.Context) ([]ConsumerRecord, error) { return c.engine().Poll(ctx) }

// Commit stores the position after all records delivered so far. When it returns nil,
// the offsets are synced on a majority. Offsets never move back. During Run, it stores
// only the records for which the handler has returned nil.
//
// If a partition was lost since the last Poll, Commit commits the others and returns
// ErrRevoked. If ctx ends, the commit continues in the background.
//
// Commit waits at most until the session ends. If ctx has already ended, it commits nothing.
func (c *Consumer) Commit(ctx context.Context) error { return c.engine().Commit(ctx) }

// CommitRecords is like Commit, but commits only the given records and those before
// them in their partitions. The records must have come from this consumer.
func (c *Consumer) CommitRecords(ctx context.Context, records ...ConsumerRecord) error {
	return c.engine().CommitRecords(ctx, records...)
}

// Assignment returns the partitions that the consumer owns, sorted.
func (c *Consumer) Assignment() []TopicPartition { return c.engine().Assignment() }

// Pause stops deliveries from the given partitions, or from all if none are given.
// The consumer keeps them. The setting also applies to partitions assigned later, but see
// ConsumerConfig.ResumeOnRevoke. It is an error to name a partition that the consumer's topics do not have.
func (c *Consumer) Pause(partitions ...TopicPartition) error { return c.engine().Pause(partitions...) }

// Resume undoes Pause for the given partitions, or for all if none are given.
func (c *Consumer) Resume(partitions ...TopicPartition) error {
	return c.engine().Resume(partitions...)
}

// Close interrupts Poll and Run, waits for a running handler, calls OnRevoke, finishes
// pending commits and leaves the group. It does not commit the result of the last Poll;
// with AutoCommit, another Poll does that even if its context has ended.
// Close consumers before their node, or their partitions wait for the session timeout.
//
// Close waits at most RevokeTimeout for the handler, and so should not be called from
// it. If ctx has ended, Close still tries for two seconds per step. The consumer is
// closed even if Close fails; further calls return nil.
func (c *Consumer) Close(ctx context.Context) error { return c.engine().Close(ctx) }
