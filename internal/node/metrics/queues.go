package metrics

import "github.com/stelelog/stele/topic/queue"

// Queues covers the work queues of the partitions that a node leads.
var Queues = Table[queue.Stats]{
	Gauge("queue_depth", "Unsettled queue records in partitions led by the node.", func(s queue.Stats) uint64 { return s.Depth }),
	Counter("queue_delivered_total", "Leases granted.", func(s queue.Stats) uint64 { return s.Delivered }),
	Counter("queue_expired_total", "Leases that timed out.", func(s queue.Stats) uint64 { return s.Expired }),
	Counter("queue_acked_total", "Records acknowledged.", func(s queue.Stats) uint64 { return s.Acked }),
	Counter("queue_dead_lettered_total", "Records copied to a dead-letter topic.", func(s queue.Stats) uint64 { return s.DeadLettered }),
	Counter("queue_removed_total", "Records removed from their topic before a queue settled them.", func(s queue.Stats) uint64 { return s.Removed }),
}
