package clustertime

import (
	"context"
	"sync/atomic"
	"time"
)

// estimateFor is how long a client continues a store's time by its monotonic clock.
const estimateFor = time.Minute

// An Estimate tells the time of one store on any node, without a request for each call. The zero value is
// ready, and safe for concurrent use.
type Estimate struct {
	steady atomic.Pointer[Steady] // on a member
	asked  atomic.Pointer[anchor] // on a client
}

// Now returns about Steady.Now of a topic, or false if that is not known.
func (e *Estimate) Now(ctx context.Context, c *Clock, topic string) (time.Time, bool) {
	if c.env.Meta.IsClient() {
		return e.ask(ctx, c, topic)
	}

	c.Await(ctx)
	if e.steady.Load() == nil {
		s, err := c.Steady(topic)
		if err != nil {
			return time.Time{}, false
		}
		e.steady.Store(&s)
	}
	r, ok := e.steady.Load().read()
	return r.line.storeTime(), ok
}

func (e *Estimate) ask(ctx context.Context, c *Clock, topic string) (time.Time, bool) {
	if a := e.asked.Load(); a == nil || time.Since(a.at) >= estimateFor {
		l := c.ask(ctx, topic)
		if l == nil {
			return time.Time{}, false
		}
		e.asked.Store(&anchor{*l, time.Now()})
	}
	return e.asked.Load().lineAt(time.Now()).storeTime(), true
}
