package stele

import (
	"context"

	"github.com/stelelog/stele/internal/feature/txn"
)

// TransactorConfig configures a Transactor. All fields are optional.
type TransactorConfig struct {
	// Name makes the transactor exclusive: once NewTransactor returns, no earlier
	// transactor with the same name and consumer group (or none) can commit. The rules
	// for topic names apply. Exactly-once processing does not need a name.
	Name string
	// Consumer is the consumer whose offsets the transactions commit. It must belong
	// to the same node. Do not use its AutoCommit, Commit, CommitRecords or Run.
	// Pass every polled record to Tx.Consumed. After ErrRevoked, poll again.
	Consumer *Consumer
}

// A TransformFunc transforms one record by producing up to 7 MiB to tx. It must not keep tx or
// call its other methods. It may be called more than once for a record, but the output
// of only one call is committed.
type TransformFunc func(ctx context.Context, tx *Tx, r ConsumerRecord) error

// engine keeps a nil function nil, so that it is refused.
func (f TransformFunc) engine() txn.Func {
	if f == nil {
		return nil
	}
	return func(ctx context.Context, tx *txn.Tx, r ConsumerRecord) error { return f(ctx, (*Tx)(tx), r) }
}

// A Transactor commits transactions, one at a time; see [Node.NewTransactor]. Each partition
// receives them in the order of their commits. It is safe for concurrent use; for parallel commits,
// open several.
type Transactor txn.Transactor

func (t *Transactor) engine() *txn.Transactor { return (*txn.Transactor)(t) }

// Begin starts a transaction. It does no I/O. End it with Commit or Abort.
func (t *Transactor) Begin() *Tx { return (*Tx)(t.engine().Begin()) }

// Run polls the transactor's consumer, calls f for each record, and commits the output
// together with the offsets, many records to a transaction. It rides out rebalances,
// failures of other nodes and a full backlog. It does not wait for the deliveries, which
// keep their order, and are batched for up to 2 ms, or up to 50 ms on a busy node.
//
// Run always returns an error: one of Poll or Commit, or one that wraps a
// *group.RecordError if f fails or panics. It first commits the records before that one,
// for up to two seconds if ctx has ended. The output of the failed call is discarded, and
// its record is delivered again, to the next Run or the next owner.
func (t *Transactor) Run(ctx context.Context, f TransformFunc) error {
	return t.engine().Run(ctx, f.engine())
}

// Close waits for a commit in progress and closes the transactor, but not its consumer.
// If ctx ends first, the transactor is closed anyway and the error is Unknown, as is
// that commit. Committed transactions are still delivered. Further calls return nil.
func (t *Transactor) Close(ctx context.Context) error { return t.engine().Close(ctx) }

// A Tx is a transaction. It is buffered in memory until Commit, so uncommitted records never reach a
// topic, and readers need no isolation setting. Different partitions show a committed transaction at
// different moments.
//
// A Tx is not safe for concurrent use.
type Tx txn.Tx

func (tx *Tx) engine() *txn.Tx { return (*txn.Tx)(tx) }

// Produce adds records to the transaction, which copies them. A key selects the same
// partition as for a Producer. Records without one go to a single partition of each topic,
// if possible one whose majority is not marked dead.
//
// After an error nothing was added and the transaction remains usable. Errors include
// ErrTopicNotFound, *TooLargeError, *ValidationError,
// ErrKeyRequired, ErrPartitionLost and ErrTxDone.
func (tx *Tx) Produce(ctx context.Context, topic string, records ...Record) error {
	return tx.engine().Produce(ctx, topic, records...)
}

// ProduceTo is like Produce for a given partition.
func (tx *Tx) ProduceTo(ctx context.Context, topic string, partition uint32, records ...Record) error {
	return tx.engine().ProduceTo(ctx, topic, partition, records...)
}

// Consumed makes the transaction commit the offsets of records from the transactor's
// consumer. Every record must be consumed once, in the order of its partition.
// Otherwise Consumed or Commit aborts and returns an *InvalidError.
func (tx *Tx) Consumed(records ...ConsumerRecord) error { return tx.engine().Consumed(records...) }

// Commit commits the records and offsets atomically. When it returns nil, they are synced on a majority
// of the coordinator's replicas, and the records are in their partitions, ahead of any later write.
//
// There is one exception. If a partition is unavailable, or ctx ends or the node closes once the commit is
// durable, Commit returns nil before the delivery. The records then arrive later, even if this node fails.
// Commit waits for the delivery at most five seconds, and not at all for a partition to which the coordinator
// has failed to deliver for that long. Call Wait if you must be sure.
//
// The outcome of an error tells what to do:
//
//	Refused  The transaction is aborted: ErrTransactorFenced, ErrRevoked, ErrTopicDeleted,
//	         or a *TooLargeError if it does not fit one message of the host's transport.
//	Retry    It is still open: ErrBacklogFull. Call Commit again, or Abort. With
//	         ErrTopicDeleted, a topic was created again, and only a new transaction reaches it.
//	Unknown  If ctx ended, the commit continues. Call Commit again for the result.
//
// Repeating Commit never repeats the transaction. Commit first checks its topics with a linearizable
// read, so it waits while the metadata has no leader.
//
// The records are written twice, without compression: to the coordinator, and then to their topics. All output of
// a group passes through one coordinator. If a forced recovery loses log entries, a transaction can be delivered
// in part or twice.
//
// A coordinator takes no more output for a partition that has 2 MiB undelivered, or for a topic that
// has a third of what other topics leave. That topic's available partitions still get one transaction
// at a time. Commit waits up to two seconds for buffer space before it returns ErrBacklogFull. In a
// growing cluster, it also waits for the coordinator's replicas.
//
// If many topics have unavailable partitions, their records can fill the delivery buffer. Batches over 16
// KiB then wait, even for the healthy partitions of those topics.
func (tx *Tx) Commit(ctx context.Context) error { return tx.engine().Commit(ctx) }

// Abort discards the transaction, and makes the consumer deliver all of its uncommitted
// records again. It cannot undo a commit, even one whose outcome is unknown, and may
// be deferred.
func (tx *Tx) Abort() { tx.engine().Abort() }

// Wait waits until all records of a committed transaction are in their partitions, without
// the limit of Commit. It makes no request if Commit has seen them arrive.
//
// It returns ErrTopicDeleted if some may have been discarded because their topic was
// deleted; the others are delivered. Any other error does not affect the delivery, and
// Wait may be called again.
func (tx *Tx) Wait(ctx context.Context) error { return tx.engine().Wait(ctx) }
