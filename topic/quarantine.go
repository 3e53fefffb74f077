package topic

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/upkeep/gc"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Data that must not be served moves to quarantine. The garbage collector (package gc) removes
// what is confirmed to be obsolete, and the rest waits for an operator. Whether a directory can
// be removed depends on its Fate:
//
//	deleted   automatically, once a majority of the metadata voters confirms it, or only
//	          by ReclaimQuarantined if its Reason requires an operator
//	lives     a replica's directory, once a majority and its own group confirm that the
//	          replica was removed; a topic's directory, never
//	unknown   never
//	none      never
//	unread    not yet
//
// No majority can prove that an unknown incarnation is dead. It may have been lost in a forced
// recovery, belong to another cluster, or still be in creation. So this module never destroys
// such a directory. An operator can read or restore it, and remove it by hand while the node is
// stopped; the node does not need it.
//
// A quarantined directory never returns to service. RestoreQuarantined copies its records to a
// new topic.

// Fate is the state of a quarantined directory's topic in the local metadata. It is
// informational, since the metadata may be stale.
type Fate string

// The states of a quarantined directory's topic.
const (
	FateDeleted Fate = "deleted" // the topic was deleted
	FateLives   Fate = "lives"   // the topic exists
	FateUnknown Fate = "unknown" // the metadata does not know this incarnation
	FateNone    Fate = "none"    // the directory's name contains no incarnation
	FateUnread  Fate = "unread"  // the metadata has not caught up, or has failed
)

// Quarantined is a directory in quarantine.
type Quarantined struct {
	storage.QuarantineEntry
	Fate Fate
	// Kept is why the last attempt to reclaim the directory failed. It is nil if there was no
	// attempt, or removal is imminent.
	Kept error
}

// Quarantine lists this node's quarantined directories, sorted by name. It contacts no other
// node. A directory that is removed concurrently may be missing. Disk errors, ErrClosed and
// ctx.Err() all have the outcome Retry.
func (m *Manager) Quarantine(ctx context.Context) ([]Quarantined, error) {
	ctx, cancel, err := m.whileOpen(ctx)
	defer cancel()
	var all []Quarantined
	if err == nil {
		all, err = m.quarantined.list(ctx)
	}
	if err != nil {
		return nil, request.Explain(ctx, request.ReadError(err), "list the quarantine")
	}
	return all, nil
}

func (q *quarantine) list(ctx context.Context) ([]Quarantined, error) {
	dirs, err := q.cfg.Store.Quarantined()
	if err != nil {
		return nil, err
	}

	all := make([]Quarantined, 0, len(dirs))
	for _, d := range dirs {
		if ctx.Err() != nil {
			return nil, request.MapClosed(ctx, raftlog.Retry(ctx.Err()))
		}
		e, err := q.cfg.Store.Describe(d.Dir)
		if errors.Is(err, storage.ErrNotQuarantined) {
			continue
		}
		if err != nil {
			return nil, err
		}
		all = append(all, Quarantined{e, q.fateOf(&e), q.whyKept(&e)})
	}
	return all, nil
}

// fateOf looks e up in the local metadata.
func (q *quarantine) fateOf(e *storage.QuarantineEntry) Fate {
	if e.Incarnation.IsZero() {
		return FateNone
	}
	t, err := q.cfg.Meta.TopicByIncarnation(e.Incarnation)
	switch {
	case errors.Is(err, metastore.ErrTopicNotFound):
		return FateUnknown
	case err != nil:
		return FateUnread
	case t.State == metastore.TopicDeleted:
		return FateDeleted
	}
	return FateLives
}

// QuarantineReason is why a quarantined directory could not be reclaimed.
type QuarantineReason string

// The reasons of a ReclaimError.
const (
	// QuarantineNameless means that the directory's name contains no incarnation to check with
	// the cluster.
	QuarantineNameless QuarantineReason = "nameless"
	// QuarantineUnknown means that the metadata does not know the incarnation, so its deletion
	// cannot be proved.
	QuarantineUnknown QuarantineReason = "unknown"
	// QuarantineLives means that the topic exists and the directory is not that of a single
	// replica.
	QuarantineLives QuarantineReason = "lives"
	// QuarantineForeign means that the directory's incarnation marker does not match its name.
	QuarantineForeign QuarantineReason = "foreign"
	// QuarantineUnconfirmed means that the cluster did not confirm that the data is obsolete.
	// Err has the cause, usually a *metastore.ConfirmError.
	QuarantineUnconfirmed QuarantineReason = "unconfirmed"
	// QuarantineBusy means that the directory is being read.
	QuarantineBusy QuarantineReason = "busy"
)

// ReclaimError reports why a quarantined directory was not reclaimed. The directory is
// unchanged. The outcome is Retry for QuarantineUnconfirmed and QuarantineBusy, and otherwise
// Refused.
type ReclaimError struct {
	Dir    string // relative to the data directory
	Reason QuarantineReason
	Detail string // human-readable
	Err    error  // the underlying error, or nil
}

func (e *ReclaimError) Error() string {
	return fmt.Sprintf("topic: %s was not reclaimed: %s: %s", e.Dir, e.Reason, e.Detail)
}

// Is reports whether target is the error's outcome.
func (e *ReclaimError) Is(target error) bool {
	if e.Reason == QuarantineUnconfirmed || e.Reason == QuarantineBusy {
		return target == raftlog.ErrRetry
	}
	return target == raftlog.ErrRefused
}

// Unwrap returns Err without its outcome.
func (e *ReclaimError) Unwrap() error {
	if e.Err == nil {
		return nil
	}
	return wire.WithoutOutcome(e.Err)
}

// ReclaimQuarantined permanently removes the quarantined directory with the full name dir, even
// if its reason requires an operator. A majority of the metadata voters must confirm that the
// data is obsolete. For a replica of an existing topic, so must the partition's group. The
// removal is durable on success.
//
// It returns *ReclaimError, storage.ErrNotQuarantined (Refused), or a disk error (Retry). After
// a disk error some files may be gone, and the call may be repeated.
func (m *Manager) ReclaimQuarantined(ctx context.Context, dir string) (Reclaimed, error) {
	ctx, cancel, err := m.whileOpen(ctx)
	defer cancel()
	var got Reclaimed
	if err == nil {
		got, err = m.quarantined.reclaim(ctx, dir)
	}
	return got, request.Explain(ctx, err, "reclaim %q", dir)
}

func (q *quarantine) reclaim(ctx context.Context, dir string) (Reclaimed, error) {
	e, err := q.describe(dir)
	if err != nil {
		return Reclaimed{}, err
	}
	what, err := q.reclaimable(ctx, &e)
	if err != nil {
		return Reclaimed{}, err
	}

	if what.Replica != 0 {
		if err := q.hasLeft(ctx, what); err != nil {
			return Reclaimed{}, unconfirmed(&e, err)
		}
	}
	p, err := q.cfg.Meta.Confirm(ctx, what.Claim())
	if err != nil {
		return Reclaimed{}, unconfirmed(&e, err)
	}

	got := Reclaimed{Incarnation: e.Incarnation, Replica: what.Replica}
	done, err := q.cfg.Store.DestroyQuarantined(p, e.Dir, what.Group)
	got.Dirs = done.Dirs
	got.Bytes = done.Bytes
	q.noteReclaimed(got)
	if len(got.Dirs) > 0 {
		q.detached.Broadcast() // the collector then drops the replicas from the journal
	}

	switch {
	case err != nil:
		return got, raftlog.Retry(wire.WithoutOutcome(err))
	case len(done.Kept) > 0:
		refused := &ReclaimError{Dir: e.Dir, Reason: QuarantineForeign, Detail: done.Kept[0].Reason}
		if done.Kept[0].Busy {
			refused.Reason = QuarantineBusy
		}
		return got, refused
	}
	return got, nil
}

func unconfirmed(e *storage.QuarantineEntry, err error) error {
	return &ReclaimError{Dir: e.Dir, Reason: QuarantineUnconfirmed, Detail: wire.ErrorText(err), Err: err}
}

// describe is storage.Store.Describe with outcomes on its errors.
func (q *quarantine) describe(dir string) (storage.QuarantineEntry, error) {
	e, err := q.cfg.Store.Describe(dir)
	if errors.Is(err, storage.ErrNotQuarantined) {
		return e, raftlog.Refused(err)
	}
	if err != nil {
		return e, raftlog.Retry(err)
	}
	return e, nil
}

// reclaimable returns what must be confirmed before e is removed. It makes a linearizable read.
func (q *quarantine) reclaimable(ctx context.Context, e *storage.QuarantineEntry) (gc.Garbage, error) {
	refuse := func(why QuarantineReason, format string, args ...any) (gc.Garbage, error) {
		return gc.Garbage{}, &ReclaimError{Dir: e.Dir, Reason: why, Detail: fmt.Sprintf(format, args...)}
	}

	if e.Incarnation.IsZero() {
		return refuse(QuarantineNameless, "the directory name contains no topic incarnation")
	}
	if e.Foreign != nil && e.Files > 0 {
		return refuse(QuarantineForeign, "%v", e.Foreign)
	}

	if err := q.barrier(ctx); err != nil {
		return gc.Garbage{}, unconfirmed(e, err)
	}
	t, err := q.cfg.Meta.TopicByIncarnation(e.Incarnation)
	switch {
	case errors.Is(err, metastore.ErrTopicNotFound):
		return refuse(QuarantineUnknown, "incarnation %v is not in the metadata, so its deletion cannot be proved", e.Incarnation)
	case err != nil:
		return gc.Garbage{}, unconfirmed(e, err)
	case t.State == metastore.TopicDeleted:
		return gc.Garbage{Incarnation: e.Incarnation}, nil
	case !e.OfReplica:
		return refuse(QuarantineLives, "topic %q still exists, and the directory is not that of a single replica", t.Name)
	case uint(e.Partition) >= uint(len(t.Partitions)):
		return refuse(QuarantineUnknown, "the topic %q has no partition %d", t.Name, e.Partition)
	}

	return gc.Garbage{
		Incarnation: e.Incarnation,
		Replica:     e.Replica,
		Group:       t.Partitions[e.Partition].Group,
		Partition:   e.Partition,
	}, nil
}

// noteReclaimed counts, logs and reports freed space.
func (q *quarantine) noteReclaimed(got Reclaimed) {
	if len(got.Dirs) == 0 {
		return
	}

	q.stats.reclaimedDirs.Add(uint64(len(got.Dirs)))
	q.stats.reclaimedBytes.Add(uint64(got.Bytes))
	q.cfg.Logger.Info("removed the data of a deleted topic or moved replica",
		zap.Stringer("incarnation", got.Incarnation), zap.Stringer("replica", got.Replica),
		zap.Strings("dirs", got.Dirs), zap.Int64("bytes", got.Bytes))

	if q.cfg.OnReclaimed != nil {
		q.callbackMu.Lock()
		defer q.callbackMu.Unlock()
		q.cfg.OnReclaimed(got)
	}
}

// Reclaimed describes the disk space freed for a deleted topic or a removed replica.
type Reclaimed struct {
	Incarnation storage.Incarnation // zero for the metadata of a former member
	Replica     storage.ReplicaID   // 0 for all local data of the incarnation
	Dirs        []string            // removed directories, relative to the data directory
	Bytes       int64               // total size of their files
}

// ReclaimRefusal explains why the data of a topic or replica has not been removed yet.
type ReclaimRefusal struct {
	Incarnation storage.Incarnation
	Replica     storage.ReplicaID       // 0 for all local data of the incarnation
	Reason      metastore.ConfirmReason // empty unless the metadata confirmation failed
	Err         error
}

// QuarantineTotal sums up the directories in quarantine of one kind.
type QuarantineTotal struct {
	Dirs  int
	Bytes int64 // total size of their files
}

// reclaimKey identifies data to reclaim. Replica 0 means the whole incarnation.
type reclaimKey struct {
	incarnation storage.Incarnation
	replica     storage.ReplicaID
}

// quarantine lists and reclaims a node's quarantined directories. It implements gc.Owner, and
// caches what the collector has found.
type quarantine struct {
	cfg      *Config
	lifetime context.Context
	stats    *counters
	detached *notify.Signal
	barrier  func(context.Context) error
	hasLeft  func(context.Context, gc.Garbage) error
	forget   func() // drops the cached state of deleted topics

	callbackMu sync.Mutex // held while OnQuarantined, OnReclaimed, OnReclaimRefused or OnRestored is called

	mu     sync.Mutex
	why    map[reclaimKey]error // why the last attempt to reclaim failed
	bytes  map[string]int64     // sizes by directory; quarantined data does not change
	totals map[storage.ReasonKind]QuarantineTotal
}

// whyKept returns why a directory was kept, or nil.
func (q *quarantine) whyKept(e *storage.QuarantineEntry) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if err := q.why[reclaimKey{e.Incarnation, 0}]; err != nil || !e.OfReplica {
		return err
	}
	return q.why[reclaimKey{e.Incarnation, e.Replica}]
}

// note records why data was kept. A nil err clears the record.
func (q *quarantine) note(k reclaimKey, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if err == nil {
		delete(q.why, k)
		return
	}
	if q.why == nil {
		q.why = map[reclaimKey]error{}
	}
	q.why[k] = err
}

// QuarantineTotals returns the size of the quarantine by kind of reason, as of the last garbage
// collection pass. It does no I/O.
func (m *Manager) QuarantineTotals() map[storage.ReasonKind]QuarantineTotal {
	m.quarantined.mu.Lock()
	defer m.quarantined.mu.Unlock()
	return maps.Clone(m.quarantined.totals)
}

// Scan updates the totals, reports new directories, and returns the number of all. The next scan
// retries unreadable ones.
func (q *quarantine) Scan() int {
	dirs, err := q.cfg.Store.Quarantined()
	if err != nil {
		return 0 // the following pass reports the error
	}

	seen := map[string]int64{}
	totals := map[storage.ReasonKind]QuarantineTotal{}
	for _, d := range dirs {
		q.mu.Lock()
		bytes, known := q.bytes[d.Dir]
		q.mu.Unlock()
		if !known {
			e, err := q.cfg.Store.Describe(d.Dir)
			if errors.Is(err, storage.ErrNotQuarantined) {
				continue
			}
			if err != nil {
				q.cfg.Logger.Warn("cannot inspect quarantined directory", zap.String("dir", d.Dir), zap.Error(err))
				continue
			}
			bytes = e.Bytes
			q.notify(Quarantined{QuarantineEntry: e, Fate: q.fateOf(&e)})
		}

		seen[d.Dir] = bytes
		t := totals[d.Reason.Kind]
		t.Dirs++
		t.Bytes += bytes
		totals[d.Reason.Kind] = t
	}

	q.mu.Lock()
	defer q.mu.Unlock()
	q.bytes = seen
	q.totals = totals
	return len(dirs)
}

func (q *quarantine) notify(dir Quarantined) {
	if q.cfg.OnQuarantined == nil {
		return
	}
	q.callbackMu.Lock()
	defer q.callbackMu.Unlock()
	q.cfg.OnQuarantined(dir)
}

func (q *quarantine) Kept(what gc.Garbage, why error) {
	q.note(reclaimKey{what.Incarnation, what.Replica}, why)
}

func (q *quarantine) HasLeft(ctx context.Context, what gc.Garbage) (longer bool, err error) {
	err = q.hasLeft(ctx, what)
	return errors.As(err, new(*LongerCopyError)), err
}

func (q *quarantine) Reclaimed(what gc.Garbage, d storage.Destroyed) {
	q.noteReclaimed(Reclaimed{what.Incarnation, what.Replica, d.Dirs, d.Bytes})
	// Drop cache entries that were added while the files still existed.
	q.forget()
}

func (q *quarantine) Refused(what gc.Garbage, reason metastore.ConfirmReason, err error) {
	if f := q.cfg.OnReclaimRefused; f != nil {
		q.callbackMu.Lock()
		defer q.callbackMu.Unlock()
		f(ReclaimRefusal{what.Incarnation, what.Replica, reason, err})
	}
}
