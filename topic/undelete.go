package topic

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/partition"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// Deletion with a grace period has these steps:
//
//	active -> retiring     in the metadata, with the deletion's number and deadline
//	retire                 in each partition's log; closes it to appends
//	retiring -> retired    in the metadata; DeleteTopic returns
//
//	retired -> restoring   in the metadata; the topic can no longer be purged
//	restore                in each partition's log; reopens it
//	restoring -> active    in the metadata; UndeleteTopic returns
//
//	retired -> deleting    in the metadata, after the deadline; see delete.go
//
// The retire entry keeps a leader with stale metadata from acknowledging a record between the
// two calls. The metadata log orders a racing undelete and purge. Commands and entries carry
// the deletion's number, so late ones change nothing. Any node finishes an abandoned call.
//
// During the grace period:
//
//   - The name stays taken, and the partitions count toward all limits.
//   - Replicas stay open, and are verified, repaired and moved as usual. Only reads and writes
//     stop.
//   - Retention pauses after the retire entry, and catches up after an undelete.
//   - Producer state does not expire, since it ages with append times. A producer nevertheless
//     fails its batches in flight, and uses a new ID for later ones.
//   - Readers fail with ErrTopicDeleted. After an undelete, new ones see the same offsets.
//   - A partition without a quorum keeps the topic retiring or restoring. The opposite call is
//     still allowed. The retire entry is skipped under the same conditions as a seal, but the
//     restore entry never is, because a partition that was closed would stay so.
//   - A forced recovery closes or reopens all partitions again. If it lost the deletion, the
//     topic is active, and a write or UndeleteTopic reopens its partitions (see reopen).
//     Partitions sealed by a lost deletion without a grace period stay sealed
//     (errSealedForever), but can be read and deleted.
//
// The period is measured with the cluster's time, by the metadata leader.

// DeleteOption is an option of DeleteTopic. The zero value has no effect.
type DeleteOption struct{ grace *time.Duration }

// WithGrace sets how long the deleted topic can be undeleted: 1 s to 10 years, truncated to
// milliseconds. Zero deletes it at once, regardless of Config.DeleteGrace.
func WithGrace(grace time.Duration) DeleteOption { return DeleteOption{&grace} }

// graceOf returns the grace period of a deletion: that of its options, else the node's, else the members'.
func (d *deleter) graceOf(ctx context.Context, opts ...DeleteOption) (grace time.Duration, err error) {
	for _, o := range slices.Backward(opts) {
		if o.grace != nil {
			return *o.grace, nil
		}
	}
	if d.cfg.DeleteGrace != 0 || d.cfg.MembersGrace == nil {
		return d.cfg.DeleteGrace, nil
	}

	err = request.Retrier{Again: request.Transient, Life: d.lifetime, Patience: d.cfg.CallTimeout}.Do(ctx, func() (err error) {
		ctx, cancel := clock.CancelAfter(ctx, d.cfg.CallTimeout)
		defer cancel()
		grace, err = d.cfg.MembersGrace(ctx, d.cfg.Meta.Members())
		return err
	})
	return grace, err
}

// isOver reports whether producers and readers see the topic as deleted, with or without a
// grace period.
func isOver(s metastore.TopicState) bool {
	return s != metastore.TopicActive && s != metastore.TopicRestoring
}

// isSoftDeleted reports whether the topic is deleted with a grace period, whether or not all its
// partitions are closed yet.
func isSoftDeleted(s metastore.TopicState) bool {
	return s == metastore.TopicRetiring || s == metastore.TopicRetired
}

// refuses returns why r serves no reads or writes according to the local metadata, or nil.
func (m *Manager) refuses(r *replica) error {
	switch {
	case r.Ending.Load():
		return ErrTopicDeleted
	case !r.shut.Load():
		return nil
	}
	if t, err := m.cfg.Meta.TopicByIncarnation(r.Incarnation); err == nil && isOver(t.State) {
		return ErrTopicDeleted
	}
	return request.ErrUndeleting
}

// refusal returns why r serves no remote callers, or nil. ErrTopicDeleted is final for them, so a
// deletion with a grace period is reported only after a linearizable read.
func (m *Manager) refusal(ctx context.Context, r *replica) error {
	if err := m.refuses(r); err == nil || r.Ending.Load() {
		return err
	}

	if err := m.cfg.Meta.Barrier(ctx); err != nil {
		return raftlog.Retry(fmt.Errorf("%w: %w", request.ErrUndeleting, wire.WithoutOutcome(err)))
	}
	if err := m.refuses(r); err != nil {
		return err
	}
	return request.ErrUndeleting
}

// retireTopic deletes a topic with a grace period.
func (d *deleter) retireTopic(ctx context.Context, t *metastore.Topic, grace time.Duration) error {
	name := t.Name
	if err := d.cfg.Meta.MayRetire(grace); err != nil {
		return request.Explain(ctx, err, "delete %q", name)
	}
	d.m.time.EndRest(ctx)
	now, err := d.m.time.Fetch(ctx)
	if err != nil {
		return request.Explain(ctx, err, "delete %q", name)
	}

	var got metastore.Topic
	for {
		got, err = d.cfg.Meta.RetireTopic(ctx, t, now.Stamp(), grace)
		if !errors.Is(err, metastore.ErrStale) || raftlog.OutcomeOf(err) != raftlog.OutcomeRefused {
			break
		}
		// The topic has changed since it was read.
		if *t, err = d.m.findNow(ctx, name); err != nil {
			break
		}
	}
	if err != nil {
		return request.Explain(ctx, err, "delete %q", name)
	}

	if err := d.awaitRetired(ctx, &got); err != nil {
		return raftlog.Unknown(wire.WithoutOutcome(request.Explain(ctx, err, "delete %q (continues in the background)", name)))
	}
	return nil
}

// findNow looks up a topic after a linearizable read.
func (m *Manager) findNow(ctx context.Context, name string) (metastore.Topic, error) {
	if err := m.barrier(ctx); err != nil {
		return metastore.Topic{}, err
	}
	return m.find(ctx, name)
}

// UndeleteTopic restores a topic that was deleted with a grace period, with its incarnation,
// records, offsets and producer state. On success the topic serves reads and writes. For a
// topic that is not deleted it returns nil at once. It may be repeated after an error.
//
// If a forced recovery lost the record of such a deletion, UndeleteTopic reopens the partitions
// even though the topic is active. That needs their quorums, and otherwise fails with Retry. If
// the lost deletion had no grace period, the partitions stay closed: UndeleteTopic is Refused,
// and writes fail with ErrTopicDeleted. Such a topic can be read while it is active, and should
// then be deleted.
//
// If it is too late, the error is ErrTopicDeleted or, after a linearizable read,
// metastore.ErrTopicNotFound. If ctx ends or a partition has no quorum, the outcome is unknown.
// An undelete that has begun finishes in the background, and the topic is not purged meanwhile.
func (m *Manager) UndeleteTopic(ctx context.Context, name string) (metastore.Topic, error) {
	ctx, end := m.trace.Begin(ctx, request.Operation{Name: OpUndeleteTopic, Topic: name, Partition: -1})
	t, err := m.deleter.undeleteTopic(ctx, name)
	end(err)
	return t, err
}

func (d *deleter) undeleteTopic(ctx context.Context, name string) (metastore.Topic, error) {
	ctx, cancel, err := d.m.whileOpen(ctx)
	defer cancel()

	var t metastore.Topic
	for err == nil {
		t, err = d.m.findNow(ctx, name)
		if err != nil || !isSoftDeleted(t.State) {
			break
		}

		err = d.cfg.Meta.RestoreTopic(ctx, t.Incarnation, t.Deletion.Number)
		if err == nil {
			t.State = metastore.TopicRestoring
			break
		}
		if raftlog.OutcomeOf(err) == raftlog.OutcomeUnknown {
			break
		}
		if errors.Is(err, metastore.ErrStale) || errors.Is(err, metastore.ErrTopicNotFound) || errors.Is(err, metastore.ErrTopicDeleting) {
			err = nil // the state changed concurrently; read it again
		}
	}

	switch {
	case err != nil:
		return metastore.Topic{}, request.Explain(ctx, err, "undelete %q", name)
	case t.State == metastore.TopicActive:
		if err := d.openActive(ctx, t); err != nil {
			return metastore.Topic{}, err
		}
		return t, nil
	case t.State == metastore.TopicDeleting:
		return metastore.Topic{}, request.Explain(ctx, ErrTopicDeleted, "undelete %q: it is too late", name)
	}

	if err := d.finishRestore(ctx, &t); errors.Is(err, errSealedForever) {
		return metastore.Topic{}, request.Explain(ctx, err, "undelete %q", name)
	} else if err != nil {
		err = request.Explain(ctx, err, "undelete %q (continues in the background)", name)
		return metastore.Topic{}, raftlog.Unknown(wire.WithoutOutcome(err))
	}

	if now, err := d.cfg.Meta.TopicByIncarnation(t.Incarnation); err == nil {
		t = now
	}
	return t, nil
}

// openActive reopens the partitions of an active topic if a forced recovery may have left them
// closed.
func (d *deleter) openActive(ctx context.Context, t metastore.Topic) error {
	number := d.cfg.Meta.TakenBack(t.Incarnation)
	if number <= t.Deletion.Number {
		return nil // no recovery can have left a partition closed
	}

	if err := d.closeAll(ctx, &t, record.KindRestore, number); errors.Is(err, errSealedForever) {
		return request.Explain(ctx, err, "undelete %q: it is not deleted, and its records can be read; copy what is needed", t.Name)
	} else if err != nil {
		err = request.Explain(ctx, err, "undelete %q: it is not deleted, but some of its partitions may be closed", t.Name)
		return raftlog.Retry(wire.WithoutOutcome(err))
	}
	return nil
}

// reopen translates the error of an append. If the partition is still closed by a deletion that
// was undone, it proposes a restore entry. It does not block.
func (m *Manager) reopen(r *replica, err error) error {
	var closed *partition.RetiredError
	if err == nil || !errors.As(err, &closed) {
		return err
	}

	number := m.cfg.Meta.TakenBack(r.Incarnation)
	if number < closed.Number {
		return err
	}

	if r.reopening.CompareAndSwap(false, true) {
		if err := r.part.Restore(number, func(error) { r.reopening.Store(false) }); err != nil {
			r.reopening.Store(false)
		}
	}
	return request.ErrUndeleting
}

// awaitRetired runs finishRetire until all partitions are closed. It starts over if a newer
// deletion or a forced recovery has changed the deletion's number.
func (d *deleter) awaitRetired(ctx context.Context, t *metastore.Topic) error {
	for {
		err := d.finishRetire(ctx, t)
		if !errors.Is(err, errSuperseded) && !errors.Is(err, metastore.ErrStale) {
			return err
		}

		if err := d.m.barrier(ctx); err != nil {
			return err
		}
		now, e := d.cfg.Meta.TopicByIncarnation(t.Incarnation)
		deletedAgain := e == nil && now.Deletion.First > t.Deletion.First && isSoftDeleted(now.State)
		if !deletedAgain {
			return err
		}
		*t = now
	}
}

// finishRetire closes all partitions of a retiring topic. Several nodes may run it
// concurrently; all use Deletion.First, even if the topic was deleted again.
func (d *deleter) finishRetire(ctx context.Context, t *metastore.Topic) error {
	if t.State == metastore.TopicRetired {
		return nil
	}
	if err := d.closeAll(ctx, t, record.KindRetire, t.Deletion.First); err != nil {
		return err
	}
	return d.cfg.Meta.SetTopicRetired(ctx, t.Incarnation, t.Deletion.First)
}

// finishRestore reopens all partitions of a restoring topic. Several nodes may run it
// concurrently.
func (d *deleter) finishRestore(ctx context.Context, t *metastore.Topic) error {
	if err := d.closeAll(ctx, t, record.KindRestore, t.Deletion.Number); err != nil {
		return err
	}
	return d.cfg.Meta.SetTopicRestored(ctx, t.Incarnation, t.Deletion.Number)
}

// errSuperseded ends an attempt to finish an operation that a later one has replaced.
var errSuperseded = errors.New("topic was concurrently undeleted or deleted")

// errSealedForever reports a partition that was sealed by a deletion without a grace period,
// whose record a forced recovery lost.
var errSealedForever = raftlog.Refused(errors.New(
	"a partition is permanently sealed by a deletion that a forced recovery lost: delete the topic"))

// whySealed returns why a sealed partition cannot be reopened: errSuperseded if the topic is
// deleted or unknown, and otherwise errSealedForever. Any other error means that the lookup
// failed.
func (d *deleter) whySealed(ctx context.Context, i storage.Incarnation) error {
	if err := d.m.barrier(ctx); err != nil {
		return err
	}
	switch now, err := d.cfg.Meta.TopicByIncarnation(i); {
	case err == nil && now.State != metastore.TopicDeleting && now.State != metastore.TopicDeleted:
		return errSealedForever
	case err == nil || errors.Is(err, metastore.ErrTopicNotFound):
		return errSuperseded
	default:
		return err
	}
}

// closeAll closes or reopens all partitions through their leaders. It retries until ctx ends,
// the operation is superseded, or it meets a seal. Like seal, it skips partitions without
// replicas.
func (d *deleter) closeAll(ctx context.Context, t *metastore.Topic, kind record.Kind, number uint64) error {
	body := encodeClose(kind, number)
	attempt := d.m.callLeader
	if kind == record.KindRetire {
		attempt = d.closeForDeletion
	}

	return eachPartition(t, func(a address, p metastore.Partition) error {
		// persist retries every error, so an attempt that must not be repeated sets final and returns nil.
		var final error
		err := d.persist(ctx, t.Name, p, func() error {
			if len(d.m.current(a, p).Replicas) == 0 {
				return nil
			}

			err := attempt(ctx, a, p, wire.MethodClose, body, func(r *replica) error { return r.close(ctx, kind, number) })
			if errors.Is(err, ErrSealed) {
				err = d.whySealed(ctx, t.Incarnation)
				if errors.Is(err, errSealedForever) || errors.Is(err, errSuperseded) {
					final = fmt.Errorf("%s/%d: %w", t.Name, p.Index, err)
					return nil
				}
			}

			now, lookupErr := d.cfg.Meta.TopicByIncarnation(t.Incarnation)
			if err != nil && lookupErr == nil {
				if over, why := superseded(kind, number, &now); over {
					final = why
					return nil
				}
			}
			return err
		})
		return cmp.Or(final, err)
	})
}

// superseded reports whether closing or reopening for a deletion can stop. why is nil if the
// operation has completed. The topic's metadata, now, may be older than the operation.
func superseded(kind record.Kind, number uint64, now *metastore.Topic) (over bool, why error) {
	s := now.State
	n := now.Deletion.Number
	if kind == record.KindRetire && isSoftDeleted(s) {
		n = now.Deletion.First
	}

	switch {
	case s == metastore.TopicDeleting, s == metastore.TopicDeleted, n > number:
		return true, errSuperseded
	case n < number:
		return false, nil
	case kind == record.KindRestore:
		return s == metastore.TopicActive, nil
	case s == metastore.TopicRestoring, s == metastore.TopicActive:
		return true, errSuperseded
	}
	return s == metastore.TopicRetired, nil
}

// close commits an entry that closes the partition for a soft deletion, or reopens it.
func (r *replica) close(ctx context.Context, kind record.Kind, number uint64) error {
	done := make(chan error, 1)
	if err := r.part.SetClosing(kind, number, func(err error) { done <- err }); err != nil {
		return err
	}
	return partition.Await(ctx, done)
}

func (d *deleter) serveClose(ctx context.Context, r *replica, _ byte, body []byte) ([]byte, error) {
	kind, number, err := decodeClose(body)
	if err == nil {
		err = r.close(ctx, kind, number)
	}
	if err != nil {
		return nil, err
	}
	return wire.ResponseHead(0), nil
}

func encodeClose(kind record.Kind, number uint64) []byte {
	return binary.LittleEndian.AppendUint64([]byte{byte(kind)}, number)
}

func decodeClose(body []byte) (record.Kind, uint64, error) {
	if len(body) != 9 || (record.Kind(body[0]) != record.KindRetire && record.Kind(body[0]) != record.KindRestore) {
		return 0, 0, wire.Malformed("close request of %d bytes", len(body))
	}
	return record.Kind(body[0]), binary.LittleEndian.Uint64(body[1:]), nil
}

// purgeRetired starts the final deletion of a topic whose grace period has ended, if this node
// leads the metadata.
func (d *deleter) purgeRetired(ctx context.Context, t *metastore.Topic) error {
	if leader, _ := d.cfg.Meta.Leader(); leader != d.cfg.Node || !d.graceOver(t) {
		return nil
	}
	err := d.cfg.Meta.PurgeTopic(ctx, t.Incarnation, t.Deletion.Number, t.Deletion.Until.Time())
	if err == nil {
		d.cfg.Logger.Info("grace period of deleted topic has ended", zap.String("topic", t.Name), zap.Stringer("incarnation", t.Incarnation))
	}
	return err
}

// graceOver reports whether a topic's grace period has ended.
func (d *deleter) graceOver(t *metastore.Topic) bool {
	now, known := d.m.time.Read()
	from := t.Deletion.At.Time()
	until := t.Deletion.Until.Time()
	return known && isSoftDeleted(t.State) && now.Since(from) > until.Sub(from)
}

// unfinished is the backoff key of a pending deletion or undelete. It omits the deletion's number,
// so that repeated deletions cannot postpone an attempt.
type unfinished struct {
	incarnation storage.Incarnation
	state       metastore.TopicState
}

// tryFinish takes the next step of an unfinished deletion or undelete.
func (d *deleter) tryFinish(t *metastore.Topic) {
	ctx, cancel := clock.CancelAfter(d.lifetime, finishTry)
	defer cancel()

	var err error
	switch t.State {
	case metastore.TopicActive:
		err = d.deleteOrphan(ctx, t)
	case metastore.TopicDeleting:
		err = d.finishDelete(ctx, t)
	case metastore.TopicRestoring:
		err = d.finishRestore(ctx, t)
	default:
		if d.graceOver(t) {
			err = d.purgeRetired(ctx, t)
		} else {
			err = d.finishRetire(ctx, t)
		}
	}

	if err != nil && !errors.Is(err, errSuperseded) && d.lifetime.Err() == nil {
		d.cfg.Logger.Warn("failed to finish deleting or undeleting topic; will retry",
			zap.String("topic", t.Name),
			zap.Stringer("state", t.State),
			zap.Error(err))
	}
}
