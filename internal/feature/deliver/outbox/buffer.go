// Package outbox holds what transactions and ingress (Node.Accept) share: records are stored first
// and delivered later, exactly once.
//
// A [Buffer] checks records and addresses them to partitions of one incarnation of a
// topic. Neither is done again: a later refusal would break the promise of delivery,
// and another address could duplicate a record. A [Dispatcher] relays stored batches.
package outbox

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/internal/network/msglimit"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// RecordOverhead is what a record counts against a Buffer's limit beyond its Size. It
// bounds the overhead of the encoding.
const RecordOverhead = 40

// ErrFull reports that an outbox is full.
var ErrFull = raftlog.Retry(errors.New("the backlog of undelivered records is full"))

// A Router resolves topics and creates buffers. It is safe for concurrent use.
type Router struct {
	// Offline lets the local metadata refuse a record while the cluster cannot be reached. Set it before use.
	Offline bool

	manager *topic.Manager
	env     ext.Env
	turn    atomic.Uint64
}

// NewRouter returns a Router for a node.
func NewRouter(m *topic.Manager) *Router { return &Router{manager: m, env: m.Internals().Env()} }

// Topic returns a topic that accepts records. It trusts the local metadata if it has such a topic,
// and refuses only after a linearizable read.
func (r *Router) Topic(ctx context.Context, name string) (metastore.Topic, error) {
	if t, err := r.env.Meta.Topic(name); err == nil && !t.IsSystem() && admit.Topic(&t) == nil {
		return t, nil
	}
	found, err := r.manager.Internals().Topics(ctx, name)
	if err != nil {
		return metastore.Topic{}, fmt.Errorf("look up topic %.179q: %w", name, err)
	}
	return found[0], admit.Topic(&found[0])
}

// checkAgain repeats a check of records that ended in a refusal, after a linearizable read.
func (r *Router) checkAgain(ctx context.Context, name string, records []topic.Record, refusal error) (metastore.Topic, error) {
	if leader, _ := r.env.Meta.Leader(); r.Offline && leader == 0 {
		return metastore.Topic{}, refusal
	}
	if err := r.env.Meta.Barrier(ctx); err != nil && r.Offline {
		return metastore.Topic{}, refusal
	} else if err != nil {
		return metastore.Topic{}, admit.Unconfirmed(refusal, err)
	}

	t, err := r.Topic(ctx, name)
	if err != nil {
		return t, err
	}
	return t, r.env.Admit.Check(ctx, &t, records...)
}

// Confirm returns nil if none of the targets was deleted before the call. Stored records cannot be
// refused later, so the local metadata does not suffice. It waits for a linearizable read until ctx ends.
//
// The targets in tolerated may be in their grace period. If a new topic has the name of a deleted one,
// the error matches admit.ErrReplaced.
func (r *Router) Confirm(ctx context.Context, targets, tolerated []ext.Partition) error {
	if len(targets) == 0 {
		return nil
	}

	// A Transform keeps its partitions on a node whose disk has stalled, so the read must not wait for that disk.
	topics := make([]raftlog.Incarnation, len(targets))
	for i, to := range targets {
		topics[i] = to.Incarnation
	}

	retrier := request.Retrier{Again: request.Always, Life: r.env.Life}
	if err := retrier.Do(ctx, func() error { return r.env.Meta.TopicBarrier(ctx, topics...) }); err != nil {
		return err
	}

	for _, to := range targets {
		switch t, err := r.env.Meta.TopicByIncarnation(to.Incarnation); {
		case err != nil:
			return err
		case t.State == metastore.TopicActive, t.State == metastore.TopicRestoring:
		case t.State.Kept() && slices.Contains(tolerated, to):
		case admit.Replaced(r.env.Meta, t.Name, to.Incarnation):
			return fmt.Errorf("%s: %w", t.Name, admit.ErrReplaced)
		default:
			return fmt.Errorf("%s: %w", t.Name, topic.ErrTopicDeleted)
		}
	}
	return nil
}

// NewBuffer returns an empty buffer for limit bytes.
func (r *Router) NewBuffer(limit int) *Buffer {
	// The counter is hashed, so that the keyless records of callers that alternate between
	// topics reach all partitions.
	turn := uint32(r.turn.Add(1) * 0x9e3779b97f4a7c15 >> 32)
	return &Buffer{router: r, limit: limit, turn: turn, batches: map[ext.Partition]*batch.Builder{}}
}

// A Buffer encodes records into one batch per partition.
type Buffer struct {
	router      *Router
	size, limit int
	turn        uint32          // selects the partition of records without a key
	keyless     []ext.Partition // the result, for each topic that has had such a record
	batches     map[ext.Partition]*batch.Builder
	first       string // the topic of the first record
	saved       savepoint
}

// Size returns the bytes that count against the limit.
func (b *Buffer) Size() int { return b.size }

// Topic returns the topic of the first record that was added, if any.
func (b *Buffer) Topic() string { return b.first }

// Add copies all of the records or none. If partition is nil, their keys choose it.
func (b *Buffer) Add(ctx context.Context, name string, partition *uint32, records []topic.Record) error {
	t, err := b.router.Topic(ctx, name)
	if err == nil && partition != nil && *partition >= uint32(len(t.Partitions)) {
		// The local metadata may not show a recently added partition yet.
		if err = b.router.env.Meta.Barrier(ctx); err != nil {
			return raftlog.Retry(fmt.Errorf("look up partition %d of %q: %w", *partition, name, err))
		}
		t, err = b.router.Topic(ctx, name)
	}
	request.Account(b.router.env.Problems, name, err)
	if err != nil {
		return err
	}

	records = admit.WithoutSkipHeaders(ctx, b.router.env.Propagator.Carry(ctx, name, records))
	err = b.router.env.Admit.Check(ctx, &t, records...)
	if admit.MayBeOutdated(err) {
		t, err = b.router.checkAgain(ctx, name, records, err)
	}
	if err != nil {
		return err
	}
	if partition != nil {
		if err := request.CheckPartition(&t, *partition); err != nil {
			return err
		}
	}

	size := b.size
	for i := range records {
		size += records[i].Size() + RecordOverhead
	}
	if size > b.limit {
		return &topic.TooLargeError{Record: -1, Size: size, Max: b.limit}
	}

	for i := range records {
		if err := CheckLost(&t, t.Partitions[b.choose(&t, partition, records[i].Key)]); err != nil {
			return err
		}
	}

	b.size = size
	if len(records) > 0 && b.first == "" {
		b.first = name
	}
	for i := range records {
		b.batch(ext.Partition{Incarnation: t.Incarnation, Index: b.choose(&t, partition, records[i].Key)}).Append(&records[i])
	}
	return nil
}

// choose returns a record's partition.
func (b *Buffer) choose(t *metastore.Topic, partition *uint32, key []byte) uint32 {
	switch {
	case partition != nil:
		return *partition
	case key != nil:
		return topic.PartitionOf(key, uint32(len(t.Partitions)))
	}

	// The records of one transaction stay together and in order, even if the metadata changes meanwhile.
	for _, to := range b.keyless {
		if to.Incarnation == t.Incarnation {
			return to.Index
		}
	}

	to := ext.Partition{Incarnation: t.Incarnation, Index: b.router.keylessPartition(t, b.turn)}
	b.keyless = append(b.keyless, to)
	return to.Index
}

// keylessPartition returns the partition whose turn it is to get records without a key. It avoids lost
// partitions, and those whose majority is marked dead.
func (r *Router) keylessPartition(t *metastore.Topic, turn uint32) uint32 {
	if preferred := standing.Preferred(r.env.Meta.Members(), t); preferred != nil {
		if leader, _ := r.env.Meta.Leader(); leader != 0 { // otherwise the marks may be outdated
			return preferred[turn%uint32(len(preferred))]
		}
	}

	n := uint32(len(t.Partitions))
	for i := uint32(1); i < n && isLost(t.Partitions[turn%n]); i++ {
		turn++
	}
	return turn % n
}

// isLost reports whether a forced recovery left no replica of p.
func isLost(p metastore.Partition) bool { return len(p.Replicas) == 0 }

// CheckLost returns topic.ErrLost, as a producer does, if records for one of these partitions of t
// could never be delivered.
func CheckLost(t *metastore.Topic, partitions ...metastore.Partition) error {
	if i := slices.IndexFunc(partitions, isLost); i >= 0 {
		return raftlog.Retry(fmt.Errorf("%s/%d: %w", t.Name, partitions[i].Index, topic.ErrLost))
	}
	return nil
}

func (b *Buffer) batch(to ext.Partition) *batch.Builder {
	builder := b.batches[to]
	b.saved.note(to, builder)
	if builder == nil {
		builder = new(batch.Builder)
		builder.Reset(b.router.env.Clock.Now())
		b.batches[to] = builder
	}
	return builder
}

// Items returns the batches, one per partition. Their stream positions (Mark) are not set.
func (b *Buffer) Items() []copystate.Item {
	items := make([]copystate.Item, 0, len(b.batches))
	for to, builder := range b.batches {
		items = append(items, copystate.Item{To: to, Batch: builder.Build(batch.Info{Incarnation: to.Incarnation})})
	}
	return items
}

// CheckSizes returns a *topic.TooLargeError if the transport could not deliver one of items. An item
// cannot be divided, because it has one position in its stream.
func CheckSizes(limit msglimit.Limit, items []copystate.Item) error {
	for i := range items {
		if err := limit.CheckBatch(len(items[i].Batch)); err != nil {
			return fmt.Errorf("the records for partition %d: %w", items[i].To.Index, err)
		}
	}
	return nil
}

// Targets returns the partitions of items.
func Targets(items []copystate.Item) []ext.Partition {
	targets := make([]ext.Partition, len(items))
	for i := range items {
		targets[i] = items[i].To
	}
	return targets
}

// CheckTargets returns topic.ErrTopicDeleted if the local metadata shows that one of the
// targets was permanently deleted.
func CheckTargets(meta *metastore.Store, targets ...ext.Partition) error {
	for _, to := range targets {
		t, err := meta.TopicByIncarnation(to.Incarnation)
		if err != nil {
			return err
		}
		if t.State == metastore.TopicDeleted {
			return fmt.Errorf("%s: %w", t.Name, topic.ErrTopicDeleted)
		}
	}
	return nil
}
