package logcopy

import (
	"context"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Retention removes the start of a log as fast as its end grows, so a copy that is slower than the
// writes never ends. Once retention has overtaken a copy, each byte that the sender's log gains therefore
// lets the copy transfer one byte outside both nodes' rate limits. The new replica will take that traffic
// anyway when it has caught up. Other copies keep to the limits, which protect the writes on a thin link.
//
// The receiver polls the sender for the growth, and each response credits both ends. In the stream, the
// growth would wait behind the bytes that the receiver's own limit holds up.

const (
	// growthEvery is how often a receiver asks for the growth of the sender's log.
	growthEvery = 100 * time.Millisecond
	// creditPeriod is the least time for which credit can be spent, and half of the most.
	creditPeriod = 5 * time.Second
)

// A credit counts the bytes that one copy may transfer outside the rate limit. It expires, so that
// the writes during a stall cause no burst long after they have ended. It is safe for concurrent use.
// A nil credit covers nothing.
type credit struct {
	mu       sync.Mutex
	period   time.Time // monotonic; when the current period began
	current  int64     // earned in this period
	previous int64
}

func (c *credit) earn(now time.Time, bytes int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.expireLocked(now)
	c.current += bytes
}

// spend reports whether the credit covers all of bytes, and if so deducts them.
func (c *credit) spend(now time.Time, bytes int64) bool {
	if c == nil {
		return false
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.expireLocked(now)
	if c.previous+c.current < bytes {
		return false
	}

	older := min(c.previous, bytes)
	c.previous -= older
	c.current -= bytes - older
	return true
}

func (c *credit) expireLocked(now time.Time) {
	switch age := now.Sub(c.period); {
	case age >= 2*creditPeriod:
		c.previous = 0
		c.current = 0
		c.period = now
	case age >= creditPeriod:
		c.previous = c.current
		c.current = 0
		c.period = c.period.Add(creditPeriod)
	}
}

// pace waits until n bytes fit within the credit or the rate of p, or until ctx ends.
func pace(ctx context.Context, p *clock.Pacer, c *credit, n int) error {
	if c.spend(time.Now(), int64(n)) {
		return ctx.Err()
	}
	return p.Take(ctx, n)
}

// growthOf returns how much log has grown since it ended at last. For the zero LogEnd, that is nothing.
func growthOf(log *storage.Log, last wire.LogEnd) wire.Growth {
	at := log.Position()
	g := wire.Growth{End: wire.LogEnd{Segment: at.SegIndex, Bytes: at.SegBytes}}
	if last == (wire.LogEnd{}) {
		return g
	}

	grown := at.SegBytes - last.Bytes
	if at.SegIndex != last.Segment {
		segments, _ := log.Segments() // a log that cannot be read ends the copy anyway
		for _, s := range segments {
			if s.First >= last.Segment && s.First < at.SegIndex {
				grown += s.Bytes
			}
		}
	}

	g.Bytes = max(grown, 0) // retention may have removed the segment of last
	return g
}

// ServeGrowth responds to a wire.MethodGrowth request, and credits the growth to the copy that the requester receives.
func (svc *Service) ServeGrowth(r *local.Replica, body []byte) ([]byte, error) {
	receiver, last, err := wire.DecodeGrowthRequest(body)
	if err != nil {
		return nil, err
	}

	g := growthOf(r.Group.Log(), last)
	if c, sending := svc.sending.Load(receiver); sending {
		c.(*credit).earn(time.Now(), g.Bytes)
	}
	return g.Encode(), nil
}

// pollGrowth adds the growth of the log on a sender to c, once the copy needs that. It runs until ctx ends.
func (f *Fill) pollGrowth(ctx context.Context, sender storage.NodeID, c *credit) {
	var last wire.LogEnd
	for clock.Sleep(ctx, growthEvery, nil) == nil {
		if !f.svc.histories.wasOvertaken(f.r) {
			continue
		}

		body, err := f.svc.Env.Peers.Call(ctx, sender, wire.MethodGrowth, wire.EncodeGrowthRequest(f.r.Address, f.r.ID, last))
		var g wire.Growth
		if err == nil {
			g, err = wire.DecodeGrowth(body)
		}

		switch {
		case err == nil:
			c.earn(time.Now(), g.Bytes)
			last = g.End
		case raftlog.OutcomeOf(err) == raftlog.OutcomeRefused:
			return // the sender runs an older release, which keeps to its rate limit
		}
	}
}
