package topic

import (
	"errors"
	"sync"
	"time"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/producer"
	"github.com/stelelog/stele/topic/internal/request"
)

// routes caches the leaders of partitions without a local replica. Entries come from responses,
// or are guesses that start with the preferred leader.
type routes struct {
	mu    sync.Mutex
	hints map[address]hint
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
}

// avoidSilentFor is how long an unresponsive node is avoided, even if others name it as leader.
// A slow leader is tried again afterwards.
const avoidSilentFor = producer.FirstAttempt

// find returns the node to try, and whether it is believed to lead. An old guess counts as
// believed, so that it is retried.
func (r *routes) find(a address, p metastore.Partition, now time.Time) (storage.NodeID, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if h, ok := r.hints[a]; ok {
		return h.node, h.guessed.IsZero() || now.Sub(h.guessed) >= producer.AvoidFor
	}
	if len(p.Replicas) == 0 { // lost in a forced recovery
		return 0, false
	}
	return p.Replicas[0].Node, true
}

// found notes that the leader is at node.
func (r *routes) found(a address, node storage.NodeID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.hints == nil {
		r.hints = map[address]hint{}
	}
	r.hints[a] = hint{node: node}
}

// failed records a failed call to node. The next attempt goes to the leader that it named, or
// else to the next replica. silent means that it did not respond.
func (r *routes) failed(a address, p metastore.Partition, node storage.NodeID, now time.Time, silent bool, says *raftlog.NotLeaderError) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.hints == nil {
		r.hints = map[address]hint{}
	}
	h := r.hints[a]
	if silent {
		h.silent, h.since = node, now
	}
	named := says != nil && says.Node != 0 && says.Node != node
	if now.Sub(h.since) >= avoidSilentFor {
		h.silent = 0
	}
	if named && says.Node != h.silent {
		h.node, h.guessed = says.Node, time.Time{}
	} else {
		h.node, h.guessed = h.next(p, node), now
	}
	r.hints[a] = h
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

// keep forgets the partitions of topics that are gone.
func (r *routes) keep(alive func(storage.Incarnation) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for a := range r.hints {
		if !alive(a.Incarnation) {
			delete(r.hints, a)
		}
	}
}

// target is the presumed leader of a partition.
type target struct {
	local *replica       // set if this node leads
	node  storage.NodeID // otherwise the presumed leader, or 0
	term  storage.Term   // that leader's term, if known
	sure  bool           // not merely a guess
}

// leaderOf returns where the leader of a partition is believed to be.
func (m *Manager) leaderOf(a address, p metastore.Partition) target {
	if r := m.informed(a); r != nil {
		if r.Leads() {
			return target{local: r, sure: true}
		}
		if node, term := r.Leader(); node != m.cfg.Node {
			return target{node: node, term: term, sure: node != 0}
		}
		return target{}
	}
	p = m.current(a, p)
	node, sure := m.routes.find(a, p, m.cfg.Clock.Now())
	if node == m.cfg.Node { // the local replica is closed or failed: try another
		for _, at := range p.Replicas {
			if at.Node != m.cfg.Node {
				return target{node: at.Node, sure: false}
			}
		}
		return target{}
	}
	return target{node: node, sure: sure}
}

// informed returns the local replica if it still participates in its group, and so learns of
// leaders.
func (m *Manager) informed(a address) *replica {
	r := m.replica(a)
	if r == nil {
		return nil
	}
	switch r.Lead.Load().Role {
	case raftlog.RoleResigned, raftlog.RoleRemoved:
		return nil
	}
	return r
}

// current returns p's placement from the local metadata, since p may be stale.
func (m *Manager) current(a address, p metastore.Partition) metastore.Partition {
	t, err := m.cfg.Meta.TopicByIncarnation(a.Incarnation)
	if err != nil || uint(a.Partition) >= uint(len(t.Partitions)) {
		return p
	}
	return t.Partitions[a.Partition]
}

// noteRoute notes how a call to a partition's leader ended.
func (m *Manager) noteRoute(a address, p metastore.Partition, node storage.NodeID, err error) {
	if m.informed(a) != nil {
		return // the local replica tracks the leader
	}
	p = m.current(a, p)
	var notLeader *raftlog.NotLeaderError
	switch {
	case err == nil:
		m.routes.found(a, node)
	case errors.As(err, &notLeader):
		m.routes.failed(a, p, node, m.cfg.Clock.Now(), false, notLeader)
	case raftlog.OutcomeOf(err) != raftlog.OutcomeRefused:
		m.routes.failed(a, p, node, m.cfg.Clock.Now(), request.IsUnknown(err), nil)
	}
}
