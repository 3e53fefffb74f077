package logcopy

import (
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/storage"
)

const (
	// A copy begins with the records that retention removes next, so it is normal to start over once or
	// twice. It is a problem after manyRestarts, if they span at least restartsFor.
	manyRestarts = 3
	restartsFor  = time.Minute
	// rememberFor is how long after its last copy a replica is taken to have caught up.
	rememberFor = time.Minute
)

// copyHistories remembers the recent copies to each local replica. It is safe for concurrent use.
type copyHistories struct {
	mu     sync.Mutex
	of     map[storage.ReplicaID]*copyHistory
	pruned time.Time
}

// A copyHistory says how often retention has overtaken the copies to one replica. Times are monotonic.
type copyHistory struct {
	topic     string
	partition uint32

	next  storage.Index // the first entry that the copies have not received; 0 before the first ends
	ended time.Time     // zero while a copy runs

	restarts    int
	first, last time.Time // of the restarts
}

func (h *copyHistory) expired(now time.Time) bool {
	return !h.ended.IsZero() && now.Sub(h.ended) > rememberFor
}

// begin notes that a copy to r runs. It returns the entry after the last one of a copy that has just finished, or 0.
func (c *copyHistories) begin(r *local.Replica) (next storage.Index) {
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()

	if now.Sub(c.pruned) > rememberFor {
		maps.DeleteFunc(c.of, func(_ storage.ReplicaID, h *copyHistory) bool { return h.expired(now) })
		c.pruned = now
	}
	if c.of == nil {
		c.of = map[storage.ReplicaID]*copyHistory{}
	}

	h := c.of[r.ID]
	if h == nil || h.expired(now) {
		h = &copyHistory{topic: r.Name, partition: r.Partition}
		c.of[r.ID] = h
	}
	h.ended = time.Time{}
	return h.next
}

// overtaken notes that the running copy to r starts over, because the sender has removed the entries that it needs.
func (c *copyHistories) overtaken(r *local.Replica) {
	c.mu.Lock()
	defer c.mu.Unlock()

	h := c.of[r.ID]
	h.restarts++
	h.last = time.Now()
	if h.restarts == 1 {
		h.first = h.last
	}
}

// wasOvertaken reports whether the running copy to r, or one just before it, has had to start over.
func (c *copyHistories) wasOvertaken(r *local.Replica) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.of[r.ID].restarts > 0
}

// end notes that the copy to r has ended. next is the entry after its last one, or 0 if it has failed.
func (c *copyHistories) end(r *local.Replica, next storage.Index) {
	c.mu.Lock()
	defer c.mu.Unlock()

	h := c.of[r.ID]
	h.next = next
	h.ended = time.Now()
}

// Problems returns the copies to this node that do not keep up with their partitions. It is safe for concurrent use.
func (svc *Service) Problems() (all []problem.Problem) {
	now := time.Now()
	c := &svc.histories
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, h := range c.of {
		if h.expired(now) || h.restarts < manyRestarts || h.last.Sub(h.first) < restartsFor {
			continue
		}

		subject := problem.Subject{Node: svc.Env.Problems.Node(), Topic: h.topic}
		detail := fmt.Sprintf("the copy of partition %d has started over %d times, because records were removed before they were copied",
			h.partition, h.restarts)
		all = append(all, problem.CopyOvertaken.Of(subject, detail))
	}
	return all
}
