// Package local holds what the background workers of package topic share: the state
// of the local replicas and the interfaces to the rest of the node.
package local

import (
	"context"
	"io"
	"slices"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/nodename"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Env is a worker's view of its node. See topic.Config for the fields they share.
type Env struct {
	Meta     *metastore.Store
	Host     *raftlog.Host
	Store    *storage.Store
	Node     raftlog.NodeID
	Clock    clock.Clock
	Logger   *zap.Logger
	Problems *problem.List // may be nil
	Rand     func() uint64
	Life     context.Context // ends when the manager is closed
	Replicas Set
	Peers    Peers

	TrustClock bool
}

// Set is the set of open replicas.
type Set interface {
	Get(wire.Address) *Replica // nil if it is not open
	All() []*Replica
}

// Peers reaches the managers of other nodes.
type Peers interface {
	// Call returns the body of the response, or the error it carries.
	Call(ctx context.Context, to raftlog.NodeID, method string, request []byte) ([]byte, error)
	OpenStream(ctx context.Context, to raftlog.NodeID, method string) (io.ReadWriteCloser, error)
	// StreamError decodes the error with which a peer refused a log copy (wire.FillRefused).
	StreamError(body []byte) error
}

// PresentTicks is the number of ticks after which a replica that has not
// responded counts as silent: two election timeouts.
func (e *Env) PresentTicks() int {
	_, ticks := e.Host.ElectionTimeout()
	return 2 * ticks
}

// Others returns the other nodes that hold a partition, with the leader first.
func (e *Env) Others(p metastore.Partition, leader raftlog.NodeID) (nodes []raftlog.NodeID) {
	for _, a := range p.Replicas {
		switch a.Node {
		case e.Node:
		case leader:
			nodes = slices.Insert(nodes, 0, a.Node)
		default:
			nodes = append(nodes, a.Node)
		}
	}
	return nodes
}

// NameOf returns a node's name for a message.
func NameOf(meta *metastore.Store, node raftlog.NodeID) string {
	m, _ := meta.Member(node)
	return nodename.Or(m.Name, node)
}
