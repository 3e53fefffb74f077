package stele

import (
	"cmp"
	"context"

	"github.com/stelelog/stele/topic/ingress"
	"github.com/stelelog/stele/topic/txn"
)

// Types for transactions. Package [txn] documents their fields and methods.
type (
	// Transactor commits transactions, one at a time; see [Node.NewTransactor]. It is safe for
	// concurrent use.
	//
	// Methods: [txn.Transactor.Begin], [txn.Transactor.Close], [txn.Transactor.Run].
	Transactor = txn.Transactor
	// TransactorConfig configures a Transactor. Both fields are optional. Name fences earlier
	// transactors of the same name. Consumer is the consumer whose offsets the transactions
	// commit.
	TransactorConfig = txn.Config
	// Tx is a transaction. It is not safe for concurrent use.
	//
	// Methods: [txn.Tx.Abort], [txn.Tx.Commit], [txn.Tx.Consumed], [txn.Tx.Produce],
	// [txn.Tx.ProduceTo], [txn.Tx.Wait].
	Tx = txn.Tx
	// TransformFunc is func(ctx, *Tx, ConsumerRecord) error; see [Node.Transform].
	TransformFunc = txn.Func
)

// MaxTxSize bounds a transaction, in bytes. Each record counts its Size plus 40.
const MaxTxSize = txn.MaxSize

var (
	// ErrTransactorFenced reports that a transactor was replaced and can no longer commit.
	ErrTransactorFenced = txn.ErrFenced
	// ErrTxDone refuses to use a transaction after Commit or Abort.
	ErrTxDone = txn.ErrDone
	// ErrBacklogFull reports that too many records await delivery. Nothing was written,
	// and the outcome is Retry.
	ErrBacklogFull = txn.ErrBacklogFull
)

// NewTransactor opens a transactor, whose transactions write to several topics and
// partitions, and commit a consumer's offsets, atomically. It must be closed; ctx bounds
// only the call. Transactions need cluster version 4.
//
// Errors include *InvalidError.
func (n *Node) NewTransactor(ctx context.Context, cfg TransactorConfig) (*Transactor, error) {
	return request(ctx, n, "Node.NewTransactor", func(p *parts) (*Transactor, error) { return p.txns.NewTransactor(ctx, cfg) })
}

// Transform joins a consumer group and calls f for each record. What f produces to its
// transaction is written exactly once, across crashes and rebalances, although f may be
// called again for the same record. Run Transform on several nodes to share the work.
//
// It leaves the group and returns an error when ctx ends, f fails or the node closes.
// See [txn.Transactor.Run] and [Node.NewConsumer] for the errors.
//
// After a ProcessTimeout the partitions have moved, so the next owner also repeats the records since
// the last commit.
func (n *Node) Transform(ctx context.Context, cfg ConsumerConfig, f TransformFunc) error {
	cfg.Name = cmp.Or(cfg.Name, n.cfg.Name)
	return n.perform(ctx, "Node.Transform", func(p *parts) error { return p.txns.Transform(ctx, cfg, f) })
}

// Delivery follows the records of one call of [Node.Accept].
//
// Methods: [ingress.Delivery.Wait].
type Delivery = ingress.Delivery

// Accept stores records on this node's disk and returns after one local sync. The node
// then delivers them exactly once, in the order of acceptance for each partition, also
// after a restart. Until then they exist only on this disk and are lost with it.
//
// Accept needs no leader and works while the node is cut off, for any topic that it
// knows. After a restart it first waits a few seconds for current metadata. Records
// are discarded if their topic is deleted, even if the name is used again.
//
// With Config.Disposable, Accept returns only once the records are replicated, so it needs their
// partitions' leaders. It waits until ctx ends, or for Config.CallTimeout if ctx has no deadline.
//
// A call is atomic and holds up to 16 MiB. Keys select partitions as for a Producer. The
// records are copied. Accept needs cluster version 4.
//
//	Refused  ErrTopicNotFound, *TooLargeError, *ValidationError, ErrKeyRequired
//	Retry    ErrBacklogFull, ErrDraining, ErrPartitionLost, *DiskFullError, or an unknown topic while cut off
//	Unknown  ctx ended, the node closed or the disk failed; a repeated call may duplicate
//
// Records are checked only when they are accepted. Concurrent calls share a sync. Under load,
// deliveries are batched for up to 50 ms unless a caller waits. In the backlog, a call counts with its
// records and about 340 bytes per partition.
//
// After a crash, the node may have forgotten a topic that was created just before. An older copy of
// the directory ingress repeats no records, and new ones are delivered unless the clock was set back
// too.
//
// A disposable node that is being decommissioned accepts records for as long as its producers work. If
// its disk is lost, a call with the outcome Unknown may have reached only some of its partitions. Its
// metric of the backlog counts only what earlier runs left.
func (n *Node) Accept(ctx context.Context, topic string, records ...Record) (Delivery, error) {
	return n.accept(ctx, "Node.Accept", func(s *ingress.Service) (Delivery, error) { return s.Accept(ctx, topic, records...) })
}

// AcceptTo is like Accept for a given partition.
func (n *Node) AcceptTo(ctx context.Context, topic string, partition uint32, records ...Record) (Delivery, error) {
	return n.accept(ctx, "Node.AcceptTo", func(s *ingress.Service) (Delivery, error) { return s.AcceptTo(ctx, topic, partition, records...) })
}

func (n *Node) accept(ctx context.Context, call string, op func(*ingress.Service) (Delivery, error)) (Delivery, error) {
	p, err := n.servingLocally(ctx, call)
	if err != nil {
		return Delivery{}, err
	}
	if full := fullError(n.diskStatus()); full != nil {
		return Delivery{}, full
	}
	return withVersion(ctx, n, p, func() (Delivery, error) { return op(p.ingress) })
}

// FlushIngress waits until every record that this node accepted before the call has been
// delivered, or discarded with its topic. Close does not wait for that. If ctx ends, the
// outcome is Unknown and delivery continues.
func (n *Node) FlushIngress(ctx context.Context) error {
	p, err := n.servingLocally(ctx, "Node.FlushIngress")
	if err != nil {
		return err
	}
	return p.ingress.Flush(ctx)
}

func (n *Node) openIngress(p *parts) (err error) {
	fs := n.store.FS()
	p.ingress, err = ingress.Open(p.topics, ingress.Config{
		FS:         fs,
		Dir:        fs.PathJoin(n.store.Dir(), "ingress"),
		MaxBytes:   n.cfg.IngressBytes,
		Disposable: n.cfg.Disposable,
	})
	return err
}
