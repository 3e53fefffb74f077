package topic

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"

	"go.uber.org/zap"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/gc"
	"github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/internal/wire"
)

// # Quarantine
//
// What may not be served is moved to quarantine, and what is over is reclaimed from
// there by itself (internal/gc). What stays waits for something, or for a person, who
// asks four things:
//
//	what is it?              Quarantine: why and since when it is there, how large it
//	                         is, and what the metadata say of it (Fate)
//	can I have its records?  ReadQuarantined, to look; RestoreQuarantined, to have
//	                         them as a new topic
//	may it go?               ReclaimQuarantined, which asks the cluster
//	may I say what it is?    Adopt, of one without a marker, while its node does not run:
//	                         then it can also be reclaimed
//
//	Fate      the metadata here say that               it goes
//	deleted   its topic was deleted                    by itself, when a majority of the voters confirms it;
//	                                                   by a call, if the kind of its Reason waits for a person
//	lives     its topic is there                       a replica's: when a majority and its own group say that
//	                                                   it was removed; a topic's: never
//	unknown   no topic of this life was ever there     never
//	none      (its name is no topic's)                 never
//	unread    nothing: they have not caught up         not now
//
// # What nobody can prove
//
// "Never" is meant: of an incarnation that the metadata do not know no majority can
// say that it is dead. It may be a topic's that a forced recovery lost, another
// cluster's, or one whose creation is still on its way; "there is none" may become
// false, and a proof must not. So no call of this module destroys it, on a running
// node or a stopped one. What is left is a person, who knows more than the cluster:
// it can be read and restored, and the directory can be moved or removed with the
// means of the system while the node is stopped. Nothing of the node needs it.
//
// What RestoreQuarantined makes is another topic, with an incarnation of its own.
// No call brings a quarantined directory back into service.

// Fate is what the metadata here say of a directory in quarantine. They may be old:
// it explains, and proves nothing.
type Fate string

// What the metadata here say of a directory in quarantine.
const (
	FateDeleted Fate = "deleted" // its topic was deleted
	FateLives   Fate = "lives"   // its topic is there
	FateUnknown Fate = "unknown" // they know no topic of this life
	FateNone    Fate = "none"    // its name is no topic's
	FateUnread  Fate = "unread"  // they have not caught up, or have failed
)

// Quarantined is a directory in quarantine.
type Quarantined struct {
	storage.QuarantineEntry
	Fate Fate
	// Kept is why it was not reclaimed when that was tried last; nil: it was not, or
	// it is about to go.
	Kept error
}

// Quarantine lists what is in quarantine on this node, by name. It asks nobody, and
// lists files: a directory that is destroyed meanwhile may be missing. Errors are
// Retry: what the disk says, ErrClosed, ctx.Err().
func (m *Manager) Quarantine(ctx context.Context) ([]Quarantined, error) {
	ctx, cancel, err := m.whileOpen(ctx)
	defer cancel()
	var all []Quarantined
	if err == nil {
		all, err = m.quarantine(ctx)
	}
	if err != nil {
		return nil, request.Explain(ctx, request.ReadError(err), "list the quarantine")
	}
	return all, nil
}

func (m *Manager) quarantine(ctx context.Context) ([]Quarantined, error) {
	dirs, err := m.cfg.Store.Quarantined()
	if err != nil {
		return nil, err
	}
	all := make([]Quarantined, 0, len(dirs))
	for _, d := range dirs {
		if ctx.Err() != nil {
			return nil, request.MapClosed(ctx, raftlog.Retry(ctx.Err()))
		}
		e, err := m.cfg.Store.Describe(d.Dir)
		if errors.Is(err, storage.ErrNotQuarantined) {
			continue
		}
		if err != nil {
			return nil, err
		}
		all = append(all, Quarantined{e, m.fateOf(&e), m.kept.of(&e)})
	}
	return all, nil
}

// fateOf is what the metadata here say.
func (m *Manager) fateOf(e *storage.QuarantineEntry) Fate {
	if e.Incarnation.IsZero() {
		return FateNone
	}
	t, err := m.cfg.Meta.TopicByIncarnation(e.Incarnation)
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

// QuarantineReason is why a call about a directory in quarantine was refused.
type QuarantineReason string

// Why a call about a directory in quarantine was refused.
const (
	// QuarantineNameless: its name is not that of a topic's life, so that nobody
	// can be asked about it.
	QuarantineNameless QuarantineReason = "nameless"
	// QuarantineUnknown: the metadata know no topic of this life. Nobody can prove
	// that it is dead.
	QuarantineUnknown QuarantineReason = "unknown"
	// QuarantineLives: its topic is there, and the directory is not one replica's.
	QuarantineLives QuarantineReason = "lives"
	// QuarantineForeign: its marker does not say the same as its name.
	QuarantineForeign QuarantineReason = "foreign"
	// QuarantineUnconfirmed: it is not confirmed that it is over; Err says why not,
	// mostly a *metastore.ConfirmError.
	QuarantineUnconfirmed QuarantineReason = "unconfirmed"
	// QuarantineBusy: it is being read.
	QuarantineBusy QuarantineReason = "busy"
)

// ReclaimError says why a directory in quarantine was not reclaimed. Everything of
// it is where it was. Its outcome is Retry if that may change (unconfirmed, busy),
// else Refused.
type ReclaimError struct {
	Dir    string // relative to the node's directory
	Reason QuarantineReason
	Detail string // for a person
	Err    error  // what it was asked and not told, or nil
}

func (e *ReclaimError) Error() string {
	return fmt.Sprintf("topic: %s was not reclaimed: %s: %s", e.Dir, e.Reason, e.Detail)
}

// Is gives the error its outcome.
func (e *ReclaimError) Is(target error) bool {
	if e.Reason == QuarantineUnconfirmed || e.Reason == QuarantineBusy {
		return target == raftlog.ErrRetry
	}
	return target == raftlog.ErrRefused
}

// Unwrap gives the error behind it, without its outcome.
func (e *ReclaimError) Unwrap() error {
	if e.Err == nil {
		return nil
	}
	return wire.WithoutOutcome(e.Err)
}

// ReclaimQuarantined destroys one directory in quarantine, which is named in full,
// if it is confirmed to be over: by a majority of the voters on the metadata, and, if
// it is a replica's whose topic lives, by its own group. It also reclaims what waits
// for a person. On nil it is gone, durably.
//
// Errors: *ReclaimError; storage.ErrNotQuarantined (Refused); what the disk says
// (Retry): some of it may be gone then, and the call may be repeated.
func (m *Manager) ReclaimQuarantined(ctx context.Context, dir string) (Reclaimed, error) {
	ctx, cancel, err := m.whileOpen(ctx)
	defer cancel()
	var got Reclaimed
	if err == nil {
		got, err = m.reclaimQuarantined(ctx, dir)
	}
	return got, request.Explain(ctx, err, "reclaim %q", dir)
}

func (m *Manager) reclaimQuarantined(ctx context.Context, dir string) (Reclaimed, error) {
	e, err := m.describe(dir)
	if err != nil {
		return Reclaimed{}, err
	}
	what, err := m.reclaimable(ctx, &e)
	if err != nil {
		return Reclaimed{}, err
	}
	if what.Replica != 0 {
		if err := m.hasLeft(ctx, what); err != nil {
			return Reclaimed{}, unconfirmed(&e, err)
		}
	}
	p, err := m.cfg.Meta.Confirm(ctx, what.Claim())
	if err != nil {
		return Reclaimed{}, unconfirmed(&e, err)
	}
	got := Reclaimed{Incarnation: e.Incarnation, Replica: what.Replica}
	done, err := m.cfg.Store.DestroyQuarantined(p, e.Dir, what.Group)
	got.Dirs, got.Bytes = done.Dirs, done.Bytes
	m.noteReclaimed(got)
	if len(got.Dirs) > 0 {
		m.aside.Broadcast() // what the journal says of its replicas goes next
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

// describe looks at a directory that a caller named.
func (m *Manager) describe(dir string) (storage.QuarantineEntry, error) {
	e, err := m.cfg.Store.Describe(dir)
	if errors.Is(err, storage.ErrNotQuarantined) {
		return e, raftlog.Refused(err)
	}
	if err != nil {
		return e, raftlog.Retry(err)
	}
	return e, nil
}

// reclaimable returns what has to be confirmed before a directory goes, after a
// linearizable read.
func (m *Manager) reclaimable(ctx context.Context, e *storage.QuarantineEntry) (gc.Remains, error) {
	refuse := func(why QuarantineReason, format string, args ...any) (gc.Remains, error) {
		return gc.Remains{}, &ReclaimError{Dir: e.Dir, Reason: why, Detail: fmt.Sprintf(format, args...)}
	}
	if e.Incarnation.IsZero() {
		return refuse(QuarantineNameless, "its name is not that of a topic's life, about which the cluster could be asked")
	}
	if e.Foreign != nil && e.Files > 0 {
		return refuse(QuarantineForeign, "%v", e.Foreign)
	}
	if err := m.barrier(ctx); err != nil {
		return gc.Remains{}, unconfirmed(e, err)
	}
	t, err := m.cfg.Meta.TopicByIncarnation(e.Incarnation)
	switch {
	case errors.Is(err, metastore.ErrTopicNotFound):
		return refuse(QuarantineUnknown, "the metadata know no topic of the incarnation %v, so that nobody can prove that it is dead", e.Incarnation)
	case err != nil:
		return gc.Remains{}, unconfirmed(e, err)
	case t.State == metastore.TopicDeleted:
		return gc.Remains{Incarnation: e.Incarnation}, nil
	case !e.OfReplica:
		return refuse(QuarantineLives, "the topic %q lives, and the directory is not that of one replica", t.Name)
	case uint(e.Partition) >= uint(len(t.Partitions)):
		return refuse(QuarantineUnknown, "the topic %q has no partition %d", t.Name, e.Partition)
	}
	return gc.Remains{Incarnation: e.Incarnation, Replica: e.Replica, Group: t.Partitions[e.Partition].Group, Partition: e.Partition}, nil
}

// noteReclaimed tells of what was reclaimed, by the sweeper or by a call.
func (m *Manager) noteReclaimed(got Reclaimed) {
	if len(got.Dirs) == 0 {
		return
	}
	m.stats.reclaimedDirs.Add(uint64(len(got.Dirs)))
	m.stats.reclaimedBytes.Add(uint64(got.Bytes))
	m.cfg.Logger.Info("what was set aside was confirmed to be over, and is gone",
		zap.Stringer("incarnation", got.Incarnation), zap.Stringer("replica", got.Replica), zap.Strings("dirs", got.Dirs), zap.Int64("bytes", got.Bytes))
	if m.cfg.OnReclaimed != nil {
		m.kept.telling.Lock()
		defer m.kept.telling.Unlock()
		m.cfg.OnReclaimed(got)
	}
}

// QuarantineTotal sums up the directories in quarantine of one kind.
type QuarantineTotal struct {
	Dirs  int
	Bytes int64 // of the files in them
}

// keptKey names what the sweeper may reclaim; replica 0: all of the incarnation.
type keptKey struct {
	incarnation storage.Incarnation
	replica     storage.ReplicaID
}

// keptBoard is what the sweeper knows of the quarantine, for others to see.
type keptBoard struct {
	telling sync.Mutex // held while OnQuarantined, OnReclaimed, OnReclaimRefused or OnRestored is called

	mu     sync.Mutex
	why    map[keptKey]error // why something stayed when it was tried last
	bytes  map[string]int64  // of the directories that were seen; what is in one does not change
	totals map[storage.ReasonKind]QuarantineTotal
}

// of returns why a directory was kept, or nil.
func (b *keptBoard) of(e *storage.QuarantineEntry) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if err := b.why[keptKey{e.Incarnation, 0}]; err != nil || !e.OfReplica {
		return err
	}
	return b.why[keptKey{e.Incarnation, e.Replica}]
}

// note keeps why something stays; nil: it does not.
func (b *keptBoard) note(k keptKey, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if err == nil {
		delete(b.why, k)
		return
	}
	if b.why == nil {
		b.why = map[keptKey]error{}
	}
	b.why[k] = err
}

// QuarantineTotals returns what was in quarantine when the sweeper looked last, by
// the kind of the reason: after each of its passes. It is cheap.
func (m *Manager) QuarantineTotals() map[storage.ReasonKind]QuarantineTotal {
	m.kept.mu.Lock()
	defer m.kept.mu.Unlock()
	return maps.Clone(m.kept.totals)
}

// survey counts what is in quarantine, and tells of what was not there before. What
// it cannot look at it leaves to the next time.
func (m *Manager) survey() {
	dirs, err := m.cfg.Store.Quarantined()
	if err != nil {
		return // the pass that follows says so
	}
	b := &m.kept
	seen := map[string]int64{}
	totals := map[storage.ReasonKind]QuarantineTotal{}
	for _, d := range dirs {
		b.mu.Lock()
		bytes, known := b.bytes[d.Dir]
		b.mu.Unlock()
		if !known {
			e, err := m.cfg.Store.Describe(d.Dir)
			if errors.Is(err, storage.ErrNotQuarantined) {
				continue
			}
			if err != nil {
				m.cfg.Logger.Warn("a directory in quarantine cannot be looked at", zap.String("dir", d.Dir), zap.Error(err))
				continue
			}
			bytes = e.Bytes
			m.tellQuarantined(Quarantined{QuarantineEntry: e, Fate: m.fateOf(&e)})
		}
		seen[d.Dir] = bytes
		t := totals[d.Reason.Kind]
		t.Dirs, t.Bytes = t.Dirs+1, t.Bytes+bytes
		totals[d.Reason.Kind] = t
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.bytes, b.totals = seen, totals
}

func (m *Manager) tellQuarantined(q Quarantined) {
	if m.cfg.OnQuarantined == nil {
		return
	}
	m.kept.telling.Lock()
	defer m.kept.telling.Unlock()
	m.cfg.OnQuarantined(q)
}
