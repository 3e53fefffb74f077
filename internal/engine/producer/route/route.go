// Package route finds the leaders of partitions that have no local replica, and the replicas to
// read from.
package route

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/engine/producer"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A Cache holds the presumed leaders of partitions. Entries come from responses, or are
// guesses that start with the preferred leader. The zero value is ready to use, and it is
// safe for concurrent use.
type Cache struct {
	mu    sync.Mutex
	hints map[wire.Address]hint
	late  map[storage.NodeID]time.Time // see RespondedLate
}

type hint struct {
	node storage.NodeID
	// guessed is when a failed call made node a guess. It is zero if node responded, or another
	// node named it as leader.
	guessed time.Time
	// silent is the last node that failed to respond, at time since. Others may name it as
	// leader until they elect a new one, so they are tried instead.
	silent storage.NodeID
	since  time.Time
	// namer is the node that named node as leader, or 0. If that proves wrong, the search goes
	// on after namer, which would only name it again.
	namer storage.NodeID
}

// AvoidSilentFor is how long an unresponsive node is avoided, even if others name it as leader.
// A slow leader is tried again afterwards.
const AvoidSilentFor = producer.FirstAttempt

// IsSilence reports whether a call ended because the wait for its response was given up. A broken connection is
// no silence: the node may restart and lead again at once, and while it is down, calls to it fail without a wait.
func IsSilence(err error) bool {
	return request.IsUnknown(err) && (errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled))
}

// Find returns the node to try, and whether it is believed to lead. An old guess counts as
// believed, so that it is retried.
func (c *Cache) Find(a wire.Address, p metastore.Partition, now time.Time) (storage.NodeID, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if h, ok := c.hints[a]; ok {
		return h.node, h.guessed.IsZero() || now.Sub(h.guessed) >= producer.AvoidFor
	}
	if len(p.Replicas) == 0 { // lost in a forced recovery
		return 0, false
	}
	return p.Replicas[0].Node, true
}

// FindOther is like Find for a node whose own replica, if it has one, is new, closed or failed. It
// passes over that node as over one that does not lead, and returns 0 if there is no other.
func (c *Cache) FindOther(a wire.Address, p metastore.Partition, self storage.NodeID, now time.Time) (storage.NodeID, bool) {
	if node, sure := c.Find(a, p, now); node != self {
		return node, sure
	}
	c.Failed(a, p, self, now, false, nil)
	if node, _ := c.Find(a, p, now); node != self {
		return node, false
	}
	for _, at := range p.Replicas { // only a silent one is left
		if at.Node != self {
			return at.Node, false
		}
	}
	return 0, false
}

// Found notes that the leader is at node.
func (c *Cache) Found(a wire.Address, node storage.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.hints == nil {
		c.hints = map[wire.Address]hint{}
	}
	c.hints[a] = hint{node: node}
}

// Failed records a failed call to node. The next attempt goes to the leader that it named, or
// else to the next replica. silent means that it did not respond; see IsSilence.
func (c *Cache) Failed(
	a wire.Address,
	p metastore.Partition,
	node storage.NodeID,
	now time.Time,
	silent bool,
	says *raftlog.NotLeaderError,
) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.hints == nil {
		c.hints = map[wire.Address]hint{}
	}

	h := c.hints[a]
	if silent {
		h.silent = node
		h.since = now
	}
	if late, ok := c.late[h.silent]; now.Sub(h.since) >= AvoidSilentFor || (ok && !late.Before(h.since)) {
		h.silent = 0
	}

	named := says != nil && says.Node != 0 && says.Node != node
	if named && says.Node != h.silent {
		h.node = says.Node
		h.guessed = time.Time{}
		h.namer = node
	} else {
		next := h.next(p, node)
		if h.namer != 0 && h.node == node && h.next(p, h.namer) != node {
			next = h.next(p, h.namer)
		}
		h.node = next
		h.guessed = now
		h.namer = 0
	}
	c.hints[a] = h
}

// RespondedLate notes that a node has responded to a call that had timed out. The node was only delayed, so it is
// no longer avoided for the calls that have failed so far.
func (c *Cache) RespondedLate(node storage.NodeID, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.late == nil {
		c.late = map[storage.NodeID]time.Time{}
	}

	maps.DeleteFunc(c.late, func(_ storage.NodeID, at time.Time) bool { return now.Sub(at) >= AvoidSilentFor })
	c.late[node] = now
}

// next returns the node of the replica after node's, skipping the silent node.
func (h *hint) next(p metastore.Partition, node storage.NodeID) storage.NodeID {
	if len(p.Replicas) == 0 {
		return 0
	}
	at := 0
	for i, replica := range p.Replicas {
		if replica.Node == node {
			at = i + 1
		}
	}
	next := p.Replicas[at%len(p.Replicas)].Node
	if next == h.silent {
		next = p.Replicas[(at+1)%len(p.Replicas)].Node
	}
	return next
}

// Keep forgets the partitions of topics that are gone.
func (c *Cache) Keep(alive func(storage.Incarnation) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for a := range c.hints {
		if !alive(a.Incarnation) {
			delete(c.hints, a)
		}
	}
}

// ReadOrder returns the nodes that a reader on self tries in turn: the presumed leader, if it is
// not 0, and then the other replicas. Members that are dead or impaired come last, because their
// replicas may not respond or may be behind.
func ReadOrder(p metastore.Partition, self, leader storage.NodeID, member func(storage.NodeID) (metastore.Member, bool)) []storage.NodeID {
	nodes := make([]storage.NodeID, 0, len(p.Replicas)+1)
	var last []storage.NodeID
	add := func(node storage.NodeID) {
		if m, ok := member(node); ok && (m.Liveness.Dead || m.Liveness.Impairment != metastore.NotImpaired) {
			last = append(last, node)
		} else {
			nodes = append(nodes, node)
		}
	}

	if leader != 0 {
		add(leader)
	}
	for _, at := range p.Replicas {
		if at.Node != self && at.Node != leader {
			add(at.Node)
		}
	}
	return append(nodes, last...)
}
