package crawl

import (
	"maps"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/storage"
)

const (
	// A node's responses are worth a trial once they have arrived for crawlTime at less than crawlRate, which is
	// 2 Mbit/s in bytes per second.
	crawlTime = 3 * time.Second
	crawlRate = 250_000
	// avoidFor is how long a node is avoided after another has outrun it.
	avoidFor = time.Minute
	// maxMeters bounds the nodes that are remembered, since members come and go.
	maxMeters = 256
)

// Nodes is what the readers of one node know about the links from the others. The zero value is ready to use, and it is
// safe for concurrent use.
type Nodes struct {
	Schedule

	mu      sync.Mutex
	meters  map[storage.NodeID]*Meter    // of the nodes whose responses have been slow
	avoided map[storage.NodeID]time.Time // until when
}

// NoteProgress accounts for the progress of a response from node. It returns the rate of the node's recent responses in
// bytes per second, and whether they crawl.
func (n *Nodes) NoteProgress(node storage.NodeID, p netaddr.Progress, now time.Time) (rate int, crawls bool) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if n.meters[node] == nil {
		if n.meters == nil || len(n.meters) >= maxMeters {
			n.meters = map[storage.NodeID]*Meter{}
		}
		n.meters[node] = new(Meter)
	}

	rate, elapsed := n.meters[node].Add(p, now)

	// In a deep queue of this node's own link, a trial would find nothing, and could cost as much as the queue holds.
	return rate, elapsed >= crawlTime && rate < crawlRate && !p.Queued
}

// Avoid notes that another node has outrun these.
func (n *Nodes) Avoid(now time.Time, nodes ...storage.NodeID) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if n.avoided == nil {
		n.avoided = map[storage.NodeID]time.Time{}
	}
	maps.DeleteFunc(n.avoided, func(_ storage.NodeID, until time.Time) bool { return now.After(until) })
	for _, node := range nodes {
		n.avoided[node] = now.Add(avoidFor)
	}
}

// Forgive stops avoiding a node.
func (n *Nodes) Forgive(node storage.NodeID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.avoided, node)
}

// Avoided reports whether readers should prefer other replicas to the one on node.
func (n *Nodes) Avoided(node storage.NodeID, now time.Time) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return now.Before(n.avoided[node])
}
