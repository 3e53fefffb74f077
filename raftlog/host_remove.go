package raftlog

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/disk/proof"
	"github.com/stelelog/stele/storage"
)

// CloseGroup closes a replica until it is opened again. The journal preserves its state.
// CloseGroup waits for the batch being applied and syncs the log. Closing a replica that is not
// open succeeds. If ctx ends first, the replica may be left stopped but not fully closed; call
// CloseGroup again to finish.
func (h *Host) CloseGroup(ctx context.Context, r ReplicaID) error {
	return h.closeGroup(ctx, r, false)
}

// SetAside closes and detaches a replica, so that it can never be opened again. Once it returns
// nil, the change is durable and the replica's directory may be moved. It is idempotent.
func (h *Host) SetAside(ctx context.Context, r ReplicaID) error {
	return h.closeGroup(ctx, r, true)
}

func (h *Host) closeGroup(ctx context.Context, r ReplicaID, permanent bool) error {
	var g *Group
	if err := h.call(ctx, func() { g = h.loop.park(r) }); err != nil {
		return err
	}

	if g != nil {
		// The batch in progress still appends to the log, so it must finish before the log is closed.
		select {
		case <-g.applier.halt(ErrClosed):
		case <-ctx.Done():
			return UnknownCause(ctx)
		}
		if e := g.log.Close(); e != nil && !errors.Is(e, storage.ErrClosed) {
			g.logger().Error("cannot sync the log while closing it", zap.Error(e))
		}
	}

	result := make(chan error, 1)
	if err := h.call(ctx, func() { h.loop.settle(r, permanent, func(err error) { result <- err }) }); err != nil {
		return err
	}
	settled, err := await(ctx, h, result)
	if err != nil {
		return err
	}
	return settled
}

// Retire marks all open replicas as removed: they stop participating and get RoleRemoved. Call
// it when the node has been permanently removed from the cluster. It does not block, and does
// nothing on a closed host.
func (h *Host) Retire() {
	h.mailbox.post(func(in *inbox) {
		in.calls = append(in.calls, func() {
			for _, g := range h.loop.groups {
				g.loop.core.Remove()
				h.loop.touch(g)
			}
		})
	})
}

// park removes a group from the loop and returns it. It returns nil if the replica is neither
// open nor still closing.
func (l *loop) park(r ReplicaID) *Group {
	g := l.h.group(r)
	if g == nil {
		return l.parked[r]
	}

	l.wake(g)
	delete(l.byID, g.id)
	at := g.loop.position
	end := len(l.groups) - 1
	l.groups[at] = l.groups[end]
	l.groups[at].loop.position = at
	l.groups[end] = nil
	l.groups = l.groups[:end]
	l.parked[r] = g

	l.releaseHeld(g, len(g.loop.prewriter.held)) // before any frame that ends the replica
	l.catchUp.update(g)

	l.h.mu.Lock()
	delete(l.h.mu.groups, r)
	l.h.mu.Unlock()
	if g.loop.ended {
		l.h.stats.groupsFailed.Add(-1)
	} else {
		l.h.stats.groups.Add(-1)
	}

	g.setUnapplied(0)
	g.applier.halt(ErrClosed)
	l.endWaiting(g, g.applier.halted()) // report an earlier failure, if any, instead of ErrClosed
	return g
}

// leaving is a request to close, detach, destroy or reset a replica that waits for its frames
// to be durable. A replica has at most one, and concurrent requests wait for it.
type leaving struct {
	permanent bool
	done      []func(error)
	then      []func() // requests that need further work afterwards
}

// settle waits until all frames of a replica are durable. It then marks a closing replica as
// closed, or detaches a closing or closed one.
func (l *loop) settle(r ReplicaID, permanent bool, done func(error)) {
	if op := l.leaving[r]; op != nil {
		if permanent && !op.permanent {
			op.then = append(op.then, func() { l.settle(r, true, done) })
		} else {
			op.done = append(op.done, done)
		}
		return
	}

	st, known := l.dormant[r]
	if g := l.parked[r]; g != nil {
		st = g.loop.state()
		known = true
	}

	switch {
	case l.h.Failed() != nil:
		done(Retry(l.h.Failed()))
	case l.opening[r] != 0 || l.isOpen(r):
		// It was opened again in the meantime.
		if permanent {
			done(Retry(fmt.Errorf("%w: %v", ErrReplicaOpen, r)))
		} else {
			done(nil)
		}
	case !known && permanent:
		done(Refused(fmt.Errorf("%w: %v", ErrUnknownReplica, r)))
	case !known || st.Status != storage.ReplicaLive || (!permanent && l.parked[r] == nil):
		done(nil)
	default:
		l.leave(&st, permanent, done)
	}
}

func (l *loop) isOpen(r ReplicaID) bool {
	return l.h.group(r) != nil
}

// leave waits until the replica's frames are durable. For a permanent close, it first adds a
// FrameSetAside.
func (l *loop) leave(st *storage.ReplicaState, permanent bool, done func(error)) {
	r := st.Replica
	group := st.Group
	op := &leaving{permanent: permanent, done: []func(error){done}}
	l.leaving[r] = op
	if permanent {
		l.journal.filling.frames = append(l.journal.filling.frames, storage.Frame{
			Kind:    storage.FrameSetAside,
			Group:   group,
			Replica: r,
		})
	}

	l.afterAll(func(err error) {
		delete(l.leaving, r)
		if err == nil {
			l.left(r, permanent)
		} else {
			err = Unknown(err)
		}
		op.end(err)
	})
}

// end notifies all waiters.
func (u *leaving) end(err error) {
	for _, f := range u.done {
		f(err)
	}
	for _, f := range u.then {
		f()
	}
}

// left records a replica as closed after its frames have become durable.
func (l *loop) left(r ReplicaID, permanent bool) {
	st := l.dormant[r]
	if g := l.parked[r]; g != nil {
		st = g.loop.state()
		delete(l.parked, r)
	}
	if permanent {
		st.Status = storage.ReplicaSetAside
		st.Tail = nil
	}
	l.dormant[r] = st
}

// Destroy deletes the directory of a replica that was detached with SetAside, and removes the
// replica from the journal. The store checks p, which must prove that the replica is obsolete
// and its ID will not be reused. Destroy returns what was deleted, even with an error.
//
// p comes from metastore.Store.Confirm. Without a metastore, remove the directory yourself after
// SetAside. A small record of the replica then remains in the journal.
//
// The error matches ErrRefused if the replica does not exist (ErrUnknownReplica), p does not
// cover it, or it was not detached. Other errors match ErrRetry or
// ErrOutcomeUnknown. The files may then be gone already; repeat the call to update the journal.
func (h *Host) Destroy(ctx context.Context, r ReplicaID, p proof.Proof) (storage.Destroyed, error) {
	var st storage.ReplicaState
	var err error
	if e := h.call(ctx, func() { st, err = h.loop.setAsideReplica(r) }); e != nil {
		return storage.Destroyed{}, e
	}
	if err != nil {
		return storage.Destroyed{}, err
	}

	done, err := h.cfg.Store.DestroyReplica(p, st, h.cfg.Clock.Now())
	switch {
	case proof.IsRefused(err):
		return done, Refused(err)
	case err != nil:
		return done, Retry(err)
	case len(done.Kept) > 0:
		return done, Retry(fmt.Errorf("raftlog: the files of %v were not deleted: %s: %s", r, done.Kept[0].Dir, done.Kept[0].Reason))
	}

	result := make(chan error, 1)
	if err := h.call(ctx, func() { h.loop.destroy(r, func(err error) { result <- err }) }); err != nil {
		return done, err
	}
	settled, err := await(ctx, h, result)
	if err != nil {
		return done, err
	}
	return done, settled
}

// setAsideReplica returns the state of a detached replica, or an error if r is not one.
func (l *loop) setAsideReplica(r ReplicaID) (storage.ReplicaState, error) {
	st, known := l.dormant[r]
	switch {
	case l.parked[r] != nil || l.opening[r] != 0 || l.isOpen(r):
		return st, Refused(fmt.Errorf("%w: %v", ErrReplicaOpen, r))
	case !known:
		return st, Refused(fmt.Errorf("%w: %v", ErrUnknownReplica, r))
	case st.Status != storage.ReplicaSetAside:
		return st, Refused(fmt.Errorf("raftlog: %v must be detached with SetAside first", r))
	}
	return st, nil
}

// destroy removes a replica from the journal after its files have been deleted.
func (l *loop) destroy(r ReplicaID, done func(error)) {
	if op := l.leaving[r]; op != nil {
		op.then = append(op.then, func() { l.destroy(r, done) })
		return
	}

	st, err := l.setAsideReplica(r)
	if err == nil && l.h.Failed() != nil {
		err = Retry(l.h.Failed())
	}
	if err != nil {
		done(err)
		return
	}

	op := &leaving{permanent: true, done: []func(error){done}}
	l.leaving[r] = op
	l.journal.filling.frames = append(l.journal.filling.frames, storage.Frame{
		Kind:    storage.FrameDestroyed,
		Group:   st.Group,
		Replica: r,
	})

	l.afterAll(func(err error) {
		delete(l.leaving, r)
		if err == nil {
			delete(l.dormant, r)
		} else {
			err = Unknown(err)
		}
		op.end(err)
	})
}
