package stele

import (
	"context"

	"github.com/stelelog/stele/topic/queue"
)

type (
	// Queue shares a topic's records among workers; see Node.CreateQueue.
	//
	// Methods: [queue.Queue.Ack], [queue.Queue.Extend], [queue.Queue.Nack], [queue.Queue.Receive],
	// [queue.Queue.Redrive], [queue.Queue.Reject], [queue.Queue.Replay], [queue.Queue.Run],
	// [queue.Queue.SetConfig], [queue.Queue.Status].
	Queue = queue.Queue
	// QueueConfig configures a Queue.
	QueueConfig = queue.Config
	// QueueMessage is one delivery of a record by a Queue.
	//
	// Methods: [record.Record.Size].
	QueueMessage = queue.Message
	// QueueReceipt identifies the lease of a QueueMessage.
	//
	// Methods: [queue.Receipt.MarshalText], [queue.Receipt.UnmarshalText].
	QueueReceipt = queue.Receipt
	// QueueStatus holds a Queue's depth, oldest age and totals.
	QueueStatus = queue.Status
)

// Errors of queues. Their outcome is Refused.
var (
	// ErrQueueNotFound means that the queue does not exist or was deleted.
	ErrQueueNotFound = queue.ErrNotFound
	// ErrQueueExists means that the queue exists with a different configuration.
	ErrQueueExists = queue.ErrExists
	// ErrTooManyQueues means that the topic already has 64 queues.
	ErrTooManyQueues = queue.ErrTooMany
	// ErrStaleReceipt means that a message's record was leased again or settled.
	ErrStaleReceipt = queue.ErrStaleReceipt
)

// CreateQueue creates a work queue on a topic. If the queue exists with the same
// configuration, ignoring Start, it is opened, so every node can call CreateQueue
// at startup. Each queue of a topic gets every record, and lasts until it or the
// topic is deleted. Queue.SetConfig changes the configuration.
// Queues need cluster version 4 and a topic that is not compacted.
//
// Errors include ErrQueueExists, ErrTooManyQueues, ErrTopicNotFound and *InvalidError.
func (n *Node) CreateQueue(ctx context.Context, topic, name string, cfg QueueConfig) (*Queue, error) {
	return request(ctx, n, "Node.CreateQueue", func(p *parts) (*Queue, error) { return p.queues.Create(ctx, topic, name, cfg) })
}

// OpenQueue returns an existing queue of a topic, or ErrQueueNotFound.
func (n *Node) OpenQueue(ctx context.Context, topic, name string) (*Queue, error) {
	return request(ctx, n, "Node.OpenQueue", func(p *parts) (*Queue, error) { return p.queues.Open(ctx, topic, name) })
}

// ListQueues returns the sorted names of a topic's queues.
func (n *Node) ListQueues(ctx context.Context, topic string) ([]string, error) {
	return request(ctx, n, "Node.ListQueues", func(p *parts) ([]string, error) { return p.queues.List(ctx, topic) })
}

// DeleteQueue deletes a queue and its progress, or returns ErrQueueNotFound. The
// records stay in the topic, subject to its retention.
func (n *Node) DeleteQueue(ctx context.Context, topic, name string) error {
	return n.perform(ctx, "Node.DeleteQueue", func(p *parts) error { return p.queues.Delete(ctx, topic, name) })
}
