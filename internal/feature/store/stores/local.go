package stores

import (
	"context"
	"encoding/binary"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// A sharedDeadline gives calls that begin at about the same time the same timer. Contexts and timers
// of their own would cost more than the rest of a read.
type sharedDeadline [maxHalvings + 1]atomic.Pointer[context.Context]

// after returns a channel that is closed after a head start, or when the node closes.
func (d *sharedDeadline) after(env *ext.Env, n headStart) <-chan struct{} {
	if ctx := d[n].Load(); ctx != nil {
		return (*ctx).Done()
	}
	ctx, _ := clock.CancelAfter(env.Life, n.duration()+n.slack()) // its timer releases it
	d[n].Store(&ctx)
	time.AfterFunc(n.slack(), func() { d[n].CompareAndSwap(&ctx, nil) })
	return ctx.Done()
}

// tryLocal gives a local copy that has been prompt its head start, without the cost of a search. It
// is for requests that do not wait, and leaves all failures to the search. late reports whether it
// waited in vain.
func (h *Handle) tryLocal(ctx context.Context, c *localCopy, q request) (response []byte, ok, late bool) {
	s := h.service
	t, err := s.env.Meta.TopicByIncarnation(h.topic.Incarnation)
	if err != nil || t.State != metastore.TopicActive || s.env.Life.Err() != nil {
		return nil, false, false
	}

	n := headStartOf(ctx)
	stop := s.deadline.after(&s.env, n)
	if q.op == opLinearizableQuery {
		q.next, err = s.host.LocalEnd(ctx, stop, h.log.Commands())
	}
	if err == nil {
		err = replicaOf(c).UseBriefly(ctx, stop, q.next, func() (err error) { response, err = h.answer(ctx, c, q); return err })
	}

	late = err != nil && (notify.Closed(stop) || ctx.Err() == context.DeadlineExceeded)
	if late {
		h.choice.missed.Store(new(n))
	}
	return response, err == nil, late
}

// serving returns the local copy if it has caught up, or nil.
func (h *Handle) serving() *localCopy {
	if w := h.worker.Load(); w != nil {
		if c := w.current.Load(); c != nil && replicaOf(c).Serving() {
			return c
		}
	}
	return nil
}

// serve answers a request from the local copy, for as long as ctx allows.
func (h *Handle) serve(ctx context.Context, q request) (response []byte, err error) {
	c := h.serving()
	if c == nil {
		return nil, errNotServing
	}

	switch q.op {
	case opResult:
		if len(q.body) > 0 { // see wantRoom
			err = replicaOf(c).Use(ctx, q.next, func(ctx context.Context) error { return h.awaitRoom(ctx, c) })
			if err == nil {
				return nil, nil
			}
		} else if err = replicaOf(c).Await(ctx, q.next); err == nil {
			return h.answer(ctx, c, q)
		}
	case opLinearizableQuery:
		q.next, err = replicaOf(c).End(ctx)
	}

	if err == nil {
		err = replicaOf(c).Use(ctx, q.next, func(ctx context.Context) (err error) { response, err = h.answer(ctx, c, q); return err })
	}
	if err != nil {
		return nil, raftlog.Retry(wire.WithoutOutcome(err))
	}
	return response, nil
}

// answer returns the response of a copy that has applied the entries below q.next.
func (h *Handle) answer(ctx context.Context, c *localCopy, q request) (response []byte, err error) {
	if q.op == opEpoch {
		return binary.AppendUvarint(nil, uint64(replicaOf(c).NextEpoch())), nil
	}
	if q.op != opResult {
		err = h.service.site.Do(func() (err error) { response, err = c.store.Query(ctx, q.body); return err })
		return response, err
	}
	response, ok := c.store.result(q.next - 1)
	if !ok {
		return nil, errNoResult
	}
	return response, nil
}
