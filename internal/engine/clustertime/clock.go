package clustertime

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
)

// ErrUnknown means that the node has not learned the cluster's time yet.
var ErrUnknown = raftlog.Retry(errors.New("topic: the cluster's time is not known yet"))

// ErrInDoubt means that the result of a call depends on downtime that does not count yet.
var ErrInDoubt = raftlog.Retry(errors.New("topic: the key may have expired while the cluster was down, and nothing confirms the clock; " +
	"that is settled at most five minutes after the start, or at once with a synchronized clock or TrustClock"))

// An anchor ties a line to the monotonic clock. It is immutable.
type anchor struct {
	line line
	at   time.Time
}

// lineAt returns the line at a monotonic time, or nil if a is nil.
func (a *anchor) lineAt(t time.Time) *line {
	if a == nil {
		return nil
	}
	l := a.line
	l.steady = l.steady.add(t.Sub(a.at))
	return &l
}

// A Clock is a node's view of the cluster's time. It is safe for concurrent use.
type Clock struct {
	clock.Clock
	env     *local.Env
	current atomic.Pointer[anchor] // nil until the time is known
	asked   atomic.Pointer[anchor] // on a client, the last result of ask
	past    atomic.Pointer[cachedPast]
	resting atomic.Bool   // the checkpoint may be older than pollEvery; see rest.go
	updated notify.Signal // current has been replaced
	tried   chan struct{} // closed when the time is known, or has not been for patience
}

// New returns a node's clock. A member must call Run.
func New(env *local.Env) *Clock {
	return &Clock{Clock: env.Clock, env: env, tried: make(chan struct{})}
}

// Read returns the time. The result is false on a client, and for a moment after a start. c may be
// nil.
func (c *Clock) Read() (Reading, bool) {
	r, ok := c.present()
	if ok {
		r.line = r.line.with(c.lastRestore())
	}
	return r, ok
}

// Updated returns a channel that is closed when the time may next have jumped, as after the clocks were set. That is
// also about every ten seconds. c may be nil.
func (c *Clock) Updated() <-chan struct{} {
	if c == nil {
		return nil
	}
	return c.updated.Wait()
}

// present is Read for callers that need no ages. It never reads the metadata.
func (c *Clock) present() (Reading, bool) {
	if c == nil {
		return Reading{}, false
	}
	a := c.current.Load()
	if a == nil {
		return Reading{}, false
	}
	return Reading{*a.lineAt(time.Now()), instantOf(c.Clock.Now())}, true
}

// Now returns the append time for a batch: Reading.Stamp, or the local time if there is no reading.
func (c *Clock) Now() time.Time {
	if r, ok := c.present(); ok {
		return r.Stamp()
	}
	return c.Clock.Now()
}

// Cutoff is Reading.Cutoff. Without a reading, no record is old enough.
func (c *Clock) Cutoff(age time.Duration) int64 {
	if r, ok := c.Read(); ok {
		return r.Cutoff(age)
	}
	return -age.Milliseconds()
}

// Disagreement is Reading.Disagreement, or "" without a reading.
func (c *Clock) Disagreement() string {
	if r, ok := c.present(); ok {
		return r.Disagreement()
	}
	return ""
}

// Await waits until the node has had its chance to learn the time, which normally takes a round
// trip after its metadata has caught up, and at most a few seconds. It is for members only.
func (c *Clock) Await(ctx context.Context) {
	select {
	case <-c.tried:
	case <-ctx.Done():
	}
}

// Fetch is like Read, but also works on a client, which asks the members. It returns ErrUnknown
// or the error of ctx.
func (c *Clock) Fetch(ctx context.Context) (Reading, error) { return c.fetch(ctx, "") }

// fetch returns the time of a topic's store, or of the cluster if topic is empty.
func (c *Clock) fetch(ctx context.Context, topic string) (Reading, error) {
	var l *line
	if c.env.Meta.IsClient() {
		l = c.ask(ctx, topic)
	} else {
		c.Await(ctx)
		l = c.lineOf(topic)
	}
	switch {
	case l != nil:
		return Reading{*l, instantOf(c.Clock.Now())}, nil
	case ctx.Err() != nil:
		return Reading{}, raftlog.Retry(ctx.Err())
	}
	return Reading{}, ErrUnknown
}

// ask returns a member's line, or nil.
func (c *Clock) ask(ctx context.Context, topic string) *line {
	if a := c.asked.Load(); a != nil && topic == "" && time.Since(a.at) < tickEvery {
		return a.lineAt(time.Now())
	}
	p := c.poll(ctx, c.others(), topic, true)
	if p.newest != nil && topic == "" {
		c.asked.Store(&anchor{*p.newest, p.at})
	}
	return p.newest
}

// lineOf returns the current line of a topic's store, or of the cluster if topic is empty. It
// returns nil if that is not known.
func (c *Clock) lineOf(topic string) *line {
	r, ok := c.Read()
	if !ok {
		return nil
	}
	l := &r.line
	if topic == "" {
		return l
	}

	ahead, err := c.ahead(topic)
	if err != nil {
		return nil
	}
	l.count(len(l.steps), ahead)
	return l
}

// Serve responds to wire.MethodTime. request is what follows the address.
func (c *Clock) Serve(request []byte) ([]byte, error) {
	response := wire.EncodeClock(c.Clock.Now())
	if len(request) == 0 {
		return response, nil
	}
	topic, err := decodeRequest(request)
	if err != nil {
		return nil, raftlog.Refused(err)
	}
	if l := c.lineOf(topic); l != nil {
		response = l.append(response)
	}
	return response, nil
}
