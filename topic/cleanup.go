package topic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/partition"
	"github.com/stelelog/stele/internal/engine/producer"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/upkeep/retention"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// ErrRecordsHeld rejects the deletion or compaction of records that a work queue, a child
// topic, a running backup or an archive still needs. The error names the holder. The outcome is Retry.
var ErrRecordsHeld = raftlog.Retry(errors.New("topic: the records are still needed"))

// DeleteRecords permanently deletes the records of a partition below an offset,
// which may be the partition's end. When it returns nil, the deletion is durable
// on a quorum. It is idempotent.
//
// It fails with *OutOfRangeError if before is beyond the end, with ErrRecordsHeld,
// and with *metastore.InvalidError if before is negative or the topic is compacted and has no
// retention.
func (m *Manager) DeleteRecords(ctx context.Context, p TopicPartition, before storage.Offset) error {
	return m.perform(ctx, func(ctx context.Context) error {
		return m.deleteRecords(ctx, p, before)
	}, "delete the records of %v before offset %d", p, before)
}

func (m *Manager) deleteRecords(ctx context.Context, p TopicPartition, before storage.Offset) error {
	t, err := m.cleanupTarget(ctx, p.Topic)
	switch {
	case err != nil:
		return err
	case before < 0:
		return &metastore.InvalidError{Field: "before", Value: fmt.Sprint(before), Allowed: "0 to the end of the partition"}
	case t.Config.Compact && t.Config.Retention.IsZero():
		return &metastore.InvalidError{
			Field:   "TopicConfig.Compact",
			Value:   "true",
			Allowed: "false; write tombstones to a compacted topic without retention",
		}
	}

	a := address{Incarnation: t.Incarnation, Partition: p.Partition}
	possible, err := m.requestCleanup(ctx, a, cleanupDelete, before)
	if out, ok := errors.AsType[*OutOfRangeError](err); ok {
		out.Topic = p.Topic
		out.Partition = p.Partition
	}
	switch {
	case err != nil:
		return err
	case possible < before:
		return fmt.Errorf("%w from offset %d", ErrRecordsHeld, possible)
	}

	m.syncReplica(ctx, a)
	return nil
}

// CompactTopic compacts a topic now. It returns when no key has more than one
// record among those acknowledged before the call and older than MinCompactionLag.
// If ctx ends first, a pass that has begun continues.
//
// It waits a few seconds for child topics, and fails with ErrRecordsHeld if a child or a
// backup still needs some of the records. It fails with *metastore.InvalidError if the
// topic is not compacted.
func (m *Manager) CompactTopic(ctx context.Context, name string) error {
	return m.perform(ctx, func(ctx context.Context) error { return m.compactTopic(ctx, name) }, "compact %q", name)
}

func (m *Manager) compactTopic(ctx context.Context, name string) error {
	t, err := m.cleanupTarget(ctx, name)
	if err != nil {
		return err
	}

	var calls errgroup.Group // an error in one partition must not cancel the others
	calls.SetLimit(32)
	for _, p := range t.Partitions {
		calls.Go(func() (err error) {
			a := address{Incarnation: t.Incarnation, Partition: p.Index}
			for target := storage.Offset(math.MaxInt64); target > 0; {
				if now, err := m.cfg.Meta.TopicByIncarnation(t.Incarnation); err == nil && !isOver(now.State) && !now.Config.Compact {
					return &metastore.InvalidError{Field: "TopicConfig.Compact", Value: "false", Allowed: "true"}
				}
				if target, err = m.requestCleanup(ctx, a, cleanupCompact, target); err != nil {
					return err
				}
			}

			m.syncReplica(ctx, a)
			return nil
		})
	}
	return calls.Wait()
}

// cleanupTarget looks a topic up linearizably. The changes are those of [admit.Ordinary].
func (m *Manager) cleanupTarget(ctx context.Context, name string, changes ...func(*metastore.TopicConfig)) (metastore.Topic, error) {
	if err := cmp.Or(admit.Ordinary(ctx, m.cfg.Meta, name, changes...), m.barrier(ctx)); err != nil {
		return metastore.Topic{}, err
	}
	return m.active(ctx, name)
}

// syncReplica gives the local replica, if any, a moment to apply what the leader
// has, so that the caller's next read sees it.
func (m *Manager) syncReplica(ctx context.Context, a address) {
	if r := m.replica(a); r != nil {
		ctx, cancel := clock.CancelAfter(ctx, producer.FirstAttempt)
		defer cancel()
		_, _ = r.Group.ReadIndex(ctx)
	}
}

// A request to the feature ext.Compaction is an operation (1 byte) and an offset
// (8). The response is an offset.
//
//	1 delete    below the offset; returns it
//	2 compact   up to the offset; returns 0 when done, else the offset to ask for again
//	3 roll      starts a segment; with offset 1, only if erasure is due; returns 1 if it did
//	4 kept      takes a size limit as the offset; returns the first offset that it would keep
//	5 held      returns the first offset that is still needed, or ext.NoHold
//
// Records that are still needed give an ext.Refusal with code refusedHeld. Releases up to 0.13.0 refuse
// operations 4 and 5 as malformed.
type cleanupOp uint8

const (
	cleanupDelete  cleanupOp = 1
	cleanupCompact cleanupOp = 2
	cleanupRoll    cleanupOp = 3
	cleanupKept    cleanupOp = 4
	cleanupHeld    cleanupOp = 5

	refusedHeld = 1
)

func (m *Manager) heldRefusal(r *replica, h ext.Hold) error {
	return &ext.Refusal{Code: refusedHeld, Text: fmt.Sprintf("%s holds partition %d from offset %d", m.holder(r, h), r.Partition, h.Offset)}
}

func (m *Manager) requestCleanup(ctx context.Context, a address, op cleanupOp, at storage.Offset) (storage.Offset, error) {
	response, err := extHost{m}.Call(ctx, ext.Request{
		To:         ext.Partition{Incarnation: a.Incarnation, Index: a.Partition},
		Feature:    ext.Compaction,
		Body:       wire.AppendOffset([]byte{byte(op)}, at),
		Idempotent: true,
		Writes:     op == cleanupDelete,
	})

	switch refusal, _ := errors.AsType[*ext.Refusal](err); {
	case refusal != nil && refusal.Code == refusedHeld && request.IsUnknown(err):
		return 0, raftlog.Unknown(fmt.Errorf("%w: %w", ErrRecordsHeld, err))
	case refusal != nil && refusal.Code == refusedHeld:
		return 0, fmt.Errorf("%w: %s", ErrRecordsHeld, refusal.Text)
	case err != nil:
		return 0, err
	case len(response) != 8:
		return 0, raftlog.Unknown(wire.Malformed("cleanup response of %d bytes", len(response)))
	}
	return wire.ReadOffset(response), nil
}

func (m *Manager) serveCleanup(ctx context.Context, r *replica, request []byte) ([]byte, error) {
	valid := len(request) == 9 &&
		cleanupOp(request[0]) >= cleanupDelete && cleanupOp(request[0]) <= cleanupHeld &&
		wire.ReadOffset(request[1:]) >= 0
	if !valid {
		return nil, wire.Malformed("invalid cleanup request of %d bytes", len(request))
	}
	if _, err := r.activeTerm(); err != nil {
		return nil, err
	}

	serve := m.serveDelete
	switch cleanupOp(request[0]) {
	case cleanupCompact:
		serve = m.serveCompact
	case cleanupRoll:
		rolled, err := m.serveRoll(ctx, r, wire.ReadOffset(request[1:]) == 1)
		return wire.AppendOffset(nil, rolled), err
	case cleanupKept:
		kept, err := m.serveKept(r, int64(wire.ReadOffset(request[1:])))
		return wire.AppendOffset(nil, kept), err
	case cleanupHeld:
		held, err := m.serveHeld(r)
		return wire.AppendOffset(nil, held), err
	}

	o, err := r.offsets(ctx, true)
	if err != nil {
		return nil, err
	}
	result, err := serve(ctx, r, o, wire.ReadOffset(request[1:]))
	return wire.AppendOffset(nil, result), err
}

func (m *Manager) serveDelete(ctx context.Context, r *replica, o offsets, before storage.Offset) (storage.Offset, error) {
	switch {
	case before > o.End:
		return 0, r.part.OutOfRange(before, o.Start, o.End)
	case before <= o.Start:
		return before, nil
	}

	var held ext.Hold
	err := r.part.ViewState(func(s *partition.State) { held = s.Hold() })
	switch {
	case err != nil:
		return 0, err
	case held.Offset < before:
		return 0, m.heldRefusal(r, held)
	}
	if err := m.awaitArchived(ctx, r, before); err != nil {
		return 0, err
	}

	err = m.commit(ctx, r, batch.NewExpire(r.Incarnation, before, false, r.now()))
	if err == nil && r.part.KnownStart() < before { // a queue, child topic or backup now needs the records
		err = raftlog.Unknown(wire.WithoutOutcome(ErrRecordsHeld))
	}
	return before, err
}

// serveCompact requests compaction up to target, and returns 0 when done or else the offset to
// request again. If a child topic or backup still needs records below target, only the second
// request fails. The first starts no compaction pass meanwhile, so that one pass is enough for a
// child that keeps up.
func (m *Manager) serveCompact(ctx context.Context, r *replica, o offsets, target storage.Offset) (storage.Offset, error) {
	if err := m.awaitArchived(ctx, r, min(target, o.End)); err != nil {
		return 0, err
	}

	ctx, cancel := clock.CancelAfter(ctx, min(m.cfg.CallTimeout/2, producer.FirstAttempt))
	defer cancel()

	l := m.enableCompaction(r)
	first := target > o.End // compactTopic begins with the largest possible offset
	policy, err := l.policy()
	if err == nil && policy.Off && m.barrier(ctx) == nil { // the caller's metadata may be ahead
		policy, err = l.policy()
	}
	if err != nil || policy.Off {
		return target, request.ReadError(err)
	}

	if target, err = r.part.FirstYoung(policy.MinLag, min(target, o.End)); err != nil {
		return 0, err
	}

	for {
		changed := r.part.Changed()
		var clean storage.Offset
		var held ext.Hold
		err := r.part.ViewState(func(s *partition.State) {
			clean = max(s.Clean(), o.Start)
			held = s.Hold()
			reach := min(target, held.Offset)
			if wanted := &l.job.Wanted; wanted.Load() < int64(reach) && (reach == target || !first) {
				wanted.Store(int64(reach))
				m.compactor.Wake.Broadcast()
			}
		})
		if err == nil {
			_, err = r.activeTerm()
		}
		if err != nil || clean >= target {
			return 0, err
		}

		select {
		case <-changed:
		case <-ctx.Done():
			if held.Offset < target && !first {
				return 0, m.heldRefusal(r, held)
			}
			return target, request.ReadError(l.failure())
		}
	}
}

func (m *Manager) erasureStep() time.Duration { return m.cfg.EraseWithin / retention.ErasureSteps }

// serveRoll starts a segment and returns 1. With ifDue, it does so only for a state machine whose commands are due
// for erasure, and not again while the last caller may still be at work. Otherwise it wakes no partition.
func (m *Manager) serveRoll(ctx context.Context, r *replica, ifDue bool) (storage.Offset, error) {
	if ifDue {
		step := m.erasureStep()
		last := r.rolled.Load()
		now := time.Now()
		age, err := r.part.CommandAge()
		due := step != 0 && age >= step
		rolledRecently := last != nil && now.Sub(*last) < step/2
		if !due || rolledRecently || !r.rolled.CompareAndSwap(last, &now) {
			return 0, err
		}
	}

	return 1, m.commit(ctx, r, r.part.RollEntry())
}

// commit proposes a control entry and waits for its result.
func (m *Manager) commit(ctx context.Context, r *replica, entry []byte) error {
	done := make(chan error, 1)
	if err := r.part.Enqueue(entry, func(err error) { done <- err }); err != nil {
		return err
	}
	return m.reopen(r, partition.Await(ctx, done))
}
