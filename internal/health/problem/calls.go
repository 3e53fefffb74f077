package problem

import (
	"fmt"
	"sync/atomic"
	"time"
)

// Calls notices when calls of the host's code stop returning, and lists that as [HandlerHung]. A call costs two
// atomic additions and reads no clock: the List compares the counts whenever it is read, which a node does at
// least every 30 s. Calls is safe for concurrent use and needs no closing.
type Calls struct {
	list    *List
	subject Subject
	limit   time.Duration

	begun, ended atomic.Uint64
	watched      atomic.Bool // it is in List.calls
}

// A callSample is the number of ended calls, and when the List first saw that number while a call ran.
type callSample struct {
	ended uint64
	since time.Time
}

// Calls returns the Calls of a subject on this node. They hang if some run, and none returns within limit.
func (l *List) Calls(s Subject, limit time.Duration) *Calls {
	s.Node = l.Node()
	return &Calls{list: l, subject: s, limit: limit}
}

// Begin notes the start of a call.
func (c *Calls) Begin() {
	c.begun.Add(1)
	if c.watched.Load() || c.list == nil {
		return
	}

	c.list.mu.Lock()
	defer c.list.mu.Unlock()
	c.watched.Store(true)
	c.list.calls[c] = callSample{}
}

// End notes that a call has returned, with any result.
func (c *Calls) End() { c.ended.Add(1) }

// hungLocked samples the calls that run, and forgets the others.
func (l *List) hungLocked(now time.Time) (all []Problem) {
	for c, last := range l.calls {
		c.watched.Store(false) // before the counts are read, so that a call which they miss adds c again
		ended := c.ended.Load()
		if c.begun.Load() == ended {
			delete(l.calls, c)
			continue
		}
		c.watched.Store(true)

		if last.since.IsZero() || last.ended != ended {
			l.calls[c] = callSample{ended, now}
			continue
		}

		facts := Progress{
			Deadline: last.since.Add(c.limit),
			Error:    fmt.Sprintf("no call has returned within the limit of %v", c.limit),
		}
		if p, stopped := (Rule{Hung: HandlerHung}).Judge(c.subject, facts, now); stopped {
			all = append(all, p)
		}
	}
	return all
}
