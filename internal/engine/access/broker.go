package access

import (
	"context"

	"github.com/stelelog/stele/internal/engine/access/tap"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// A Broker gives access to partition leaders, for a server whose clients batch, retry and balance
// partitions themselves, as Kafka's do. It is safe for concurrent use.
type Broker interface {
	tap.Source
	// Advertise publishes addr as the address at which this node serves clients, until withdraw is
	// called. It returns false if the node already has one.
	Advertise(addr string) (withdraw func(), ok bool)
	// Report returns the client address of a node, which may be the local one, and the partitions
	// that it leads.
	Report(ctx context.Context, node storage.NodeID) (Report, error)
	// Leads reports whether the local replica leads p. If so, changed is closed
	// when its high watermark or role may have changed.
	Leads(p ext.Partition) (changed <-chan struct{}, ok bool)
	// NextSequence returns the sequence number that follows a producer's last batch in the local
	// replica, or 0 if the replica has no batch of that producer epoch.
	NextSequence(p ext.Partition, producer uint64, epoch uint32) uint64
	// Append starts to append a batch from batch.Builder to the local leader. Unless it fails,
	// it takes ownership of the batch and calls done once. done must not block. Successive calls
	// are appended in order.
	Append(ctx context.Context, p ext.Partition, batch []byte, done func(storage.Offset, error)) error
	// Forward makes one attempt to append a batch at a remote leader.
	Forward(ctx context.Context, node storage.NodeID, p ext.Partition, batch []byte) (storage.Offset, error)
	// Fetch reads about maxBytes from the replica at node, without waiting for records. It may use
	// buf. If maxBytes is 0, it returns only the partition's start and end offsets.
	Fetch(ctx context.Context, node storage.NodeID, p ext.Partition, from storage.Offset, maxBytes int, buf *[]byte) (Fetched, error)
	// Delete is like Manager.DeleteTopic, but never deletes a later topic of the same name.
	Delete(ctx context.Context, t metastore.Topic) error
}

// Fetched is the result of Broker.Fetch.
type Fetched struct {
	Batches    []byte // the first may begin before the requested offset or, if compacted, after it
	Start, End storage.Offset
	Next       storage.Offset // after Batches, if there are any
}

// A Report tells other nodes where to send clients.
type Report struct {
	Addr  string // empty if the node serves no clients
	Leads []Lead
}

// A Lead is a partition that a node leads.
type Lead struct {
	Group storage.GroupID
	Term  storage.Term
}
