package peers

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/transport"
)

// overtakenAfter is how much later than a read a call must be sent for its response to show that the read's
// response is not queued. It leaves the peer time to serve the read.
const overtakenAfter = 100 * time.Millisecond

// A readWindow bounds the bulk responses in flight from one peer. Only a host's own transport needs it, because
// that may deliver all responses in order. A few readers on a thin link would then delay the renewals of leases
// until they expire.
//
// A linkEstimate gives the bound. One read of any size always fits, and the others wait in order.
type readWindow struct {
	probeDue atomic.Bool // see probeSoon

	mu      sync.Mutex
	waiting list.List // of *read
	flights list.List // of *read, the oldest first
	bytes   int       // of flights
	link    linkEstimate
}

// A read is a call's place in a readWindow.
type read struct {
	flow      *netaddr.Flow
	admitted  chan error
	place     *list.Element // in waiting or flights; nil once it is in neither
	sent      time.Time     // zero while it waits
	bytes     int           // expected of its response
	abandoned bool          // its caller has gone, but the transport may still carry the response
}

// callInWindow makes a call, once the peer's window has room if the call needs any.
func (n *Network) callInWindow(ctx context.Context, to raftlog.NodeID, call func() ([]byte, error)) ([]byte, error) {
	if !n.ordered.Load() {
		return call()
	}

	// A call to a silent peer must fail at once.
	bulk := netaddr.MarksOf(ctx).Bulk
	if rt := n.prober.route(to); bulk == nil || bulk.Flow == nil || rt == nil || rt.silent.Load() {
		return call()
	}

	w := n.windowOf(to)
	r, err := w.enter(ctx, bulk.Flow)
	if err != nil {
		return nil, fmt.Errorf("%w: waiting for earlier reads from %s: %w", transport.ErrUnreachable, n.nameOf(to), err)
	}

	response, err := call()
	switch {
	case isResponse(err):
		bulk.Flow.Note(len(response)) // before the next read of the flow is admitted
		var deadline time.Time
		if bulk.UsuallySmall {
			deadline, _ = ctx.Deadline()
		}
		w.noteSpeed(r, len(response), deadline)
		w.complete(r)
	case ctx.Err() != nil:
		w.abandon(r)
		n.probeSoon(to, w)
	default:
		w.fail(r, err)
	}
	return response, err
}

// FetchBytes lowers the size of a fetch to what the link from a peer carries in about readQueueDelay. The window alone
// would admit one of any size.
func (n *Network) FetchBytes(to raftlog.NodeID, bytes int) int {
	if bytes <= minFetch || !n.ordered.Load() || n.prober.route(to) == nil {
		return bytes
	}

	w := n.windowOf(to)
	w.mu.Lock()
	defer w.mu.Unlock()
	return min(bytes, max(w.link.fetch, minFetch))
}

// noteSpeed judges the link's rate by the response to a read, which has just arrived. deadline is that of a read
// that is usually small, or else zero.
func (w *readWindow) noteSpeed(r *read, bytes int, deadline time.Time) {
	w.change(func(now time.Time) {
		took := now.Sub(r.sent)
		w.link.resizeFetch(bytes, took)
		if !deadline.IsZero() && w.link.isNear(deadline.Sub(now)) {
			w.link.widen(bytes, took, r.bytes)
		}
	})
}

// isResponse reports whether a call that returned err was answered by its peer.
func isResponse(err error) bool { return err == nil || errors.As(err, new(*transport.RemoteError)) }

func (n *Network) windowOf(node raftlog.NodeID) *readWindow {
	w, ok := n.windows.Load(node)
	if !ok {
		w, _ = n.windows.LoadOrStore(node, new(readWindow))
	}
	return w.(*readWindow)
}

// probeSoon requests a probe that overtakes an abandoned read, so that other reads need not wait for the next round.
func (n *Network) probeSoon(node raftlog.NodeID, w *readWindow) {
	if w.probeDue.Swap(true) {
		return
	}

	time.AfterFunc(overtakenAfter, func() {
		w.probeDue.Store(false)
		p := n.prober
		p.mu.Lock()
		defer p.mu.Unlock()

		// Further probes of a broken link would only end its detour too early.
		if l := p.mu.links[node]; l != nil && l.via == 0 {
			p.mu.early[node] = true
			notify.Wake(p.wake)
		}
	})
}

// enter waits until a read may be sent. Unless it fails, the caller must call complete, abandon or fail.
func (w *readWindow) enter(ctx context.Context, flow *netaddr.Flow) (*read, error) {
	r := &read{flow: flow, admitted: make(chan error, 1)}
	w.change(func(time.Time) { r.place = w.waiting.PushBack(r) })

	select {
	case err := <-r.admitted:
		return r, err
	case <-ctx.Done():
		w.change(func(time.Time) { w.removeLocked(r) })
		return nil, ctx.Err()
	}
}

// complete ends a read that was answered.
func (w *readWindow) complete(r *read) {
	w.change(func(time.Time) {
		w.link.delivered += float64(r.bytes)
		w.removeLocked(r)
		w.dropOvertakenLocked(r.sent, true)
	})
}

// abandon ends a read whose caller has gone. It counts until it is overtaken, or else callers with short deadlines
// could queue any number of responses.
func (w *readWindow) abandon(r *read) {
	w.change(func(time.Time) { r.abandoned = true })
}

// fail ends a read that could not reach the peer. The waiting reads fail too, or each in turn would have to find
// that out before it tried another replica.
func (w *readWindow) fail(r *read, err error) {
	w.change(func(time.Time) {
		w.removeLocked(r)
		for w.waiting.Len() > 0 {
			next := w.waiting.Front().Value.(*read)
			w.removeLocked(next)
			next.admitted <- errors.New(err.Error()) // without its outcome, since next was not sent
		}
	})
}

// noteProbe notes the end of a probe that was sent at the given time.
func (w *readWindow) noteProbe(sent time.Time, answered bool) {
	w.change(func(now time.Time) {
		took := max(now.Sub(sent), 1)
		if answered {
			w.link.noteRoundTrip(took)
		}

		if oldest := w.flights.Front(); oldest != nil && oldest.Value.(*read).abandoned {
			w.link.thin = w.link.wasQueued(took)
		}
		w.dropOvertakenLocked(sent, answered)
	})
}

// dropOvertakenLocked stops counting the reads that were sent well before a call that has now ended. If that call
// was not answered, it drops only the abandoned ones, which nothing else would ever end.
func (w *readWindow) dropOvertakenLocked(sent time.Time, answered bool) {
	for e := w.flights.Front(); e != nil; {
		r := e.Value.(*read)
		e = e.Next()
		switch {
		case r.abandoned && r.sent.Before(sent):
			w.removeLocked(r)
		case sent.Sub(r.sent) < overtakenAfter:
			return
		case answered:
			// It waits for something else, such as a quorum. The flow's next reads must not hold up others either.
			r.flow.NoteWaiting()
			w.removeLocked(r)
		}
	}
}

func (w *readWindow) removeLocked(r *read) {
	switch {
	case r.place == nil:
	case r.sent.IsZero():
		w.waiting.Remove(r.place)
	default:
		w.flights.Remove(r.place)
		w.bytes -= r.bytes
	}
	r.place = nil
}

// change calls f with the lock held, and then admits the reads that fit.
func (w *readWindow) change(f func(now time.Time)) {
	w.mu.Lock()
	defer w.mu.Unlock()

	now := time.Now()
	w.link.age(now)
	f(now)

	for w.waiting.Len() > 0 {
		r := w.waiting.Front().Value.(*read)
		r.bytes = r.flow.Expected()
		if w.bytes > 0 && w.bytes+r.bytes > w.link.bound() {
			return
		}

		w.removeLocked(r)
		r.sent = now
		r.place = w.flights.PushBack(r)
		w.bytes += r.bytes
		r.admitted <- nil
	}
}
