package stores

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/engine/lineage"
	calls "github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// A Reference is a program's hold on a store. When that is deleted and restored, the reference may
// move on to the restored one. If it cannot and stays in use, the node lists a problem. It is safe
// for concurrent use and needs no closing.
type Reference struct {
	handle   atomic.Pointer[Handle]
	pinned   string        // why it never moves on, or ""
	newest   atomic.Uint64 // see Returned
	refusals lineage.Refusals
}

// Follow returns a reference that moves on to a restored store.
func (h *Handle) Follow() *Reference { return h.Pin("") }

// Pin returns a reference that stays with h's incarnation. why tells the operator the reason.
func (h *Handle) Pin(why string) *Reference {
	r := &Reference{pinned: why}
	r.handle.Store(h)
	return r
}

// Returned notes a revision that the program has seen. The reference then moves on to no store that
// could give it to another change.
func (r *Reference) Returned(revision uint64) {
	for old := r.newest.Load(); old < revision && !r.newest.CompareAndSwap(old, revision); {
		old = r.newest.Load()
	}
}

// Topic is like [Handle.Topic].
func (r *Reference) Topic() string { return r.handle.Load().Topic() }

// Life is like [Handle.Life].
func (r *Reference) Life() context.Context { return r.handle.Load().Life() }

// Go runs f on a goroutine that the node's Close waits for, or reports false if the node is closed.
func (r *Reference) Go(f func()) bool { return r.handle.Load().service.host.Go(f) }

// NoteReturnedEarly counts a commit that returns before its records are known to be in their topics.
func (r *Reference) NoteReturnedEarly() { r.handle.Load().service.returnedEarly.Add(1) }

// NoteRepeat counts a further run of a transaction's function.
func (r *Reference) NoteRepeat() { r.handle.Load().service.repeats.Add(1) }

// NoteProblem lists a problem of the store on this node, until ten minutes after the last call.
func (r *Reference) NoteProblem(kind *problem.Kind, detail string) {
	h := r.handle.Load()
	problems := h.service.env.Problems
	problems.Note(kind, problem.Subject{Node: problems.Node(), Topic: h.Topic()}, detail)
}

// WarnOnce logs a warning about the store, unless this node has already logged message for it.
// message must be a constant.
func (r *Reference) WarnOnce(message string, fields ...zap.Field) {
	h := r.handle.Load()
	if _, warned := h.warned.LoadOrStore(message, nil); !warned {
		h.service.env.Logger.Warn(message, append(fields, zap.String("topic", h.Topic()))...)
	}
}

// Local reports whether this node has a copy of the store that serves calls.
func (r *Reference) Local() bool { return r.handle.Load().serving() != nil }

// A Sizer is a Store that knows whether it is small.
type Sizer interface {
	// Small reports whether the store is likely to serve reads from memory. It may be called at any time, and
	// must not block.
	Small() bool
}

// CheapToRead reports whether this node has a small copy of the store that serves calls.
func (r *Reference) CheapToRead() bool {
	c := r.handle.Load().serving()
	if c == nil {
		return false
	}

	store, ok := c.store.Store.(Sizer)
	return ok && store.Small()
}

// MayBeFull reports whether a member is known to have a full disk, so that a command may have to wait for space.
func (r *Reference) MayBeFull() bool {
	isFull := func(m metastore.Member) bool { return m.Liveness.Impairment == metastore.DiskFull }
	return slices.ContainsFunc(r.handle.Load().service.env.Meta.Members(), isFull)
}

// Now returns about the time of a store that keeps deadlines, in ms, or false if that is not known.
func (r *Reference) Now(ctx context.Context) (int64, bool) {
	if ctx == nil {
		return 0, false
	}
	h := r.handle.Load()
	now, ok := h.storeTime.Now(ctx, h.service.env.Time, h.topic.Name)
	return max(now.UnixMilli(), 0), ok
}

// Propose is like [Handle.Propose].
func (r *Reference) Propose(ctx context.Context, command []byte) ([]byte, error) {
	return r.call(ctx, func(h *Handle) ([]byte, error) { return h.Propose(ctx, command) })
}

// Offer is like Propose, for a command of the host that may be shed under overload.
func (r *Reference) Offer(ctx context.Context, command []byte) ([]byte, error) {
	// The commands that wait for disk space look like an overload, and would keep a removal out.
	h := r.handle.Load()
	if _, ok := h.asRemoval(ctx, command); ok {
		return r.Propose(ctx, command)
	}

	ticket, err := h.log.Limiter().Admit(ctx)
	if err != nil {
		return nil, err
	}

	result, err := r.Propose(ctx, command)
	ticket.Done(err)
	return result, err
}

// Query is like [Handle.Query].
func (r *Reference) Query(ctx context.Context, read Read) ([]byte, error) {
	return r.call(ctx, func(h *Handle) ([]byte, error) { return h.Query(ctx, read) })
}

// call repeats f on the successors of deleted stores, unless it may have had an effect.
func (r *Reference) call(ctx context.Context, f func(*Handle) ([]byte, error)) ([]byte, error) {
	for {
		h := r.handle.Load()
		response, deleted := f(h)
		if deleted == nil {
			calls.Account(h.service.env.Problems, h.topic.Name, nil)
			return response, nil
		}
		if !errors.Is(deleted, topic.ErrTopicDeleted) || raftlog.OutcomeOf(deleted) != raftlog.OutcomeRefused {
			return response, deleted
		}

		successor, why, err := r.successorOf(ctx, h)
		if err != nil {
			return nil, err
		}
		if successor == nil {
			r.refusals.Add(&h.service.env, h.topic.Name, h.topic.Incarnation, why)
			calls.Account(h.service.env.Problems, h.topic.Name, deleted)
			return nil, deleted
		}
		r.handle.CompareAndSwap(h, successor)
	}
}

// successorOf returns the store to move on to from a deleted one. If there is none, it returns nil, and
// the reason if the store was restored.
func (r *Reference) successorOf(ctx context.Context, h *Handle) (successor *Handle, why string, err error) {
	if r.pinned != "" {
		return nil, r.pinned, nil
	}
	meta := h.service.env.Meta
	t, _ := lineage.Successor(meta, h.topic.Incarnation)
	if !lineage.Usable(t) && meta.Barrier(ctx) == nil { // the restore may have returned on another node
		t, _ = lineage.Successor(meta, h.topic.Incarnation)
	}
	if !lineage.Usable(t) {
		return nil, "", nil
	}

	successor, err = h.service.Handle(t)
	if err != nil || r.newest.Load() == 0 {
		return successor, "", err
	}

	epoch, err := successor.epoch(ctx)
	if err != nil {
		return nil, "", err
	}
	if epoch <= EpochOf(r.newest.Load()) {
		return nil, "the restored store would repeat revisions that the program has seen, as when a backup is restored twice", nil
	}
	return successor, "", nil
}
