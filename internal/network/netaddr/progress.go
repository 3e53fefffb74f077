package netaddr

import (
	"context"
	"iter"
	"sync/atomic"
	"time"
)

// A link on which bytes still move is slow, not broken, and a call that is sent again would only make it slower. Only
// the transport can tell whether bytes move, so it reports that through the contexts of the calls that wait for them.
// A host's own transport may report nothing; see transport.Needs.

// Progress reports that a call waits for a frame which takes long to cross its link, and that more of the frame has
// arrived. The frame is the call's request or response, or is ahead of them.
type Progress struct {
	// BytesPerSecond is the frame's rate since the previous report.
	BytesPerSecond int
	// Large says that the call's own request is large, or that its response may be. Any other call is cheap to send
	// to another node instead.
	Large bool
	// Own says that the frame is the call's response.
	Own bool
	// Queued says that no peer has answered a recent call. All connections then wait in a deep queue of the node's own
	// link, so no other peer would be faster.
	Queued bool
}

// ProgressEvery is the shortest time between two reports about a frame. A frame that arrives sooner has none.
const ProgressEvery = 100 * time.Millisecond

// trickleRate is 100 kbit/s, in bytes per second.
const trickleRate = 12_500

// Trickles reports whether the frame is so slow that another path is worth a try, although it may share the link.
func (p Progress) Trickles() bool { return p.BytesPerSecond < trickleRate }

// A listener is a context that is notified of the progress of its calls.
type listener interface {
	note(Progress)
	parent() context.Context
}

type listenerKey struct{}

// listenerValue implements Context.Value for a listener.
func listenerValue(l listener, key any) any {
	if key == (listenerKey{}) {
		return l
	}
	return l.parent().Value(key)
}

// NoteProgress reports the progress of a call to ctx and to the contexts from which it derives.
func NoteProgress(ctx context.Context, p Progress) {
	for l := range listeners(ctx) {
		l.note(p)
	}
}

// listeners yields the listeners among ctx and the contexts from which it derives.
func listeners(ctx context.Context) iter.Seq[listener] {
	return func(yield func(listener) bool) {
		l, ok := ctx.Value(listenerKey{}).(listener)
		for ok && yield(l) {
			l, ok = l.parent().Value(listenerKey{}).(listener)
		}
	}
}

// OnProgress returns a context whose calls report their progress to f. The function must not block. It may be called
// concurrently, and just after a call has returned.
func OnProgress(ctx context.Context, f func(Progress)) context.Context { return &observer{ctx, f} }

type observer struct {
	context.Context
	f func(Progress)
}

func (o *observer) note(p Progress)         { o.f(p) }
func (o *observer) parent() context.Context { return o.Context }
func (o *observer) Value(key any) any       { return listenerValue(o, key) }

// CancelStalled is like clock.CancelAfter, but d starts over whenever a call with the context makes progress. Use it
// for a timeout that is meant to detect a failure, around calls that may be large. If the calls are retried, report
// each failure with NoteFailure.
func CancelStalled(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return cancelStalled(ctx, d, false)
}

// CancelStalledRead is CancelStalled for a request that another node could answer. It does not wait for the frames of
// other calls, unless it is large itself.
func CancelStalledRead(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return cancelStalled(ctx, d, true)
}

func cancelStalled(ctx context.Context, d time.Duration, onlyLarge bool) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	s := &stallTimer{
		Context:   ctx,
		timer:     time.AfterFunc(d, func() { cancel(context.DeadlineExceeded) }),
		timeout:   d,
		onlyLarge: onlyLarge,
	}
	return s, func() {
		s.timer.Stop()
		cancel(context.Canceled)
	}
}

type stallTimer struct {
	context.Context
	timer     *time.Timer
	timeout   time.Duration
	onlyLarge bool

	moved  atomic.Bool  // there was progress since the last failure
	wasted atomic.Int32 // attempts that made progress and then failed
}

func (s *stallTimer) note(p Progress) {
	if s.Err() == nil && (p.Large || !s.onlyLarge) && s.wasted.Load() < MaxWastedAttempts {
		s.moved.Store(true)
		s.timer.Reset(s.timeout)
	}
}

// MaxWastedAttempts is how many attempts of a call may extend its time by their progress, only to fail. That is enough
// to find a leader that changes meanwhile. Without a bound, a call that is refused after each upload would never end.
const MaxWastedAttempts = 3

// NoteFailure reports a failed attempt to the contexts of CancelStalled from which ctx derives.
func NoteFailure(ctx context.Context) {
	for l := range listeners(ctx) {
		if s, ok := l.(*stallTimer); ok && s.moved.Swap(false) {
			s.wasted.Add(1)
		}
	}
}

func (s *stallTimer) parent() context.Context { return s.Context }
func (s *stallTimer) Value(key any) any       { return listenerValue(s, key) }
