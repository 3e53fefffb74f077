// Package queue has the settings, messages and errors of work queues. A queue shares the records of
// a topic among any number of workers.
//
// A worker receives a record under a lease and acknowledges it when the work is
// done. If the lease ends first, the record is delivered again. Delivery is at
// least once, and unordered unless [Config.OrderByKey] is set. Leases and acknowledgements are
// synced on a quorum of the record's partition, so they survive the same failures as the record.
//
// Applications reach queues through stele.Node:
//
//	q, err := node.EnsureQueue(ctx, "emails", "sender", stele.QueueConfig{DeleteFinished: true})
//	...
//	err = q.Run(ctx, func(ctx context.Context, m stele.QueueMessage) error {
//		return send(ctx, m.Value)
//	})
//
// The methods of a queue are documented with stele.Queue. This package declares the values that they
// take and return, such as [Config], [WorkConfig] and [Message]. A handler returns [Permanent], [RetryAfter]
// or [Snooze] to choose what happens to its job.
//
// # Delays and postponed jobs
//
// Delays and leases run on while a partition is down. Afterwards, workers get a second to extend their
// leases.
//
// A retry that is postponed to disk waits at least 0.3 s. It counts as Delayed, but not for OldestAge.
// A job whose leases always expire is never postponed. Postponed jobs return up to 1.5 MiB at a time
// per partition, divided among the queues. Those that a forced recovery loses count as Removed. While
// the store is unavailable, the jobs that were being copied to it wait, and others stay in the topic.
// Its partitions appear in a node's status, in plans and in metrics.
//
// A job is postponed if its partition has more than 2,048 delayed jobs, or if it has been delayed or
// retried for over a minute and keeps DeleteFinished or Retention.Age from freeing space. It keeps its
// offset and attempts, can be canceled, and waits while the store is unavailable. The store keeps old
// copies for up to ten minutes. A job over 256 KiB is never postponed, and counts towards its partition's
// limit of 4,096.
//
// # Disk space
//
// A queue writes its leases and acknowledgements to the partition's log, but they do not count towards
// Retention.Bytes. Plan additional disk space for them: Retention.Bytes or 64 MiB, whichever is larger. When they
// exceed that amount, Stele removes the oldest files of the log, including the records of finished jobs in those
// files.
//
// An unfinished job prevents this removal, and PartitionStatus.RetentionWaits then reports the wait. The log keeps
// growing with each delivery. Workers can still receive and acknowledge jobs when a disk is too full for producers.
//
// When a service that your handler calls is down, all jobs may fail at once. Each attempt of a postponed job can
// then copy the job out of the store and back. Allow 700 MB on each replica for every 100 MB of postponed jobs that
// are retried within ten minutes, counting every attempt. An archive also grows with every attempt.
//
// If thousands of jobs can fail at once, raise MaxRetryDelay, use more partitions, or pause the queue during the
// outage. Also set DeleteFinished. Otherwise the copies stay in the topic's log until the records before them are
// deleted.
package queue
