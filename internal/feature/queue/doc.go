// Package queue implements stele.Queue, and serves the queues of the partitions that a node leads.
// Package topic/queue describes what users see, and package queuestate holds the replicated state.
//
// The leader of a partition with queues runs goroutines that commit requests, end
// long polls and relay dead letters; on partition 0, another distributes the
// definitions. A queue with tenants, priorities, order or limits has one more, which
// indexes its jobs; see server_flow.go. They end with the leadership. A node with
// waiting workers runs one long poll per queue and partition. Concurrent calls of
// Receive and Ack on a node share one request per queue and partition.
package queue
