// Package queue shares the records of a topic among any number of workers.
//
// A worker receives a record under a lease and acknowledges it when the work is
// done. If the lease ends first, the record is delivered again. Delivery is at
// least once and unordered. Leases and acknowledgements are synced on a quorum of
// the record's partition, so they survive the same failures as the record.
//
// Applications reach queues through stele.Node:
//
//	q, err := node.CreateQueue(ctx, "emails", "sender", stele.QueueConfig{})
//	...
//	err = q.Run(ctx, func(ctx context.Context, m stele.QueueMessage) error {
//		return send(ctx, m.Value)
//	})
//
// The leader of a partition with queues runs goroutines that commit requests, end
// long polls and relay dead letters; on partition 0, another distributes the
// definitions. They end with the leadership. A node with waiting workers runs one
// long poll per queue and partition. Concurrent calls of Receive and Ack on a node
// share one request per queue and partition.
package queue
