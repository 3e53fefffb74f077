package metrics

import "github.com/stelelog/stele/topic/group"

// Consumers covers consumer groups.
var Consumers = Table[group.Stats]{
	Gauge("consumers", "Open group consumers.", func(s group.Stats) int { return s.Consumers }),
	Counter("consumer_records_total", "Records delivered to group consumers.", func(s group.Stats) uint64 { return s.Records }),
	Counter("consumer_commits_total", "Commit requests answered.", func(s group.Stats) uint64 { return s.Commits }),
	Counter("consumer_skipped_records_total", "Records removed before a consumer with SkipRemoved read them.", func(s group.Stats) uint64 { return s.Skipped }),
	Counter("consumer_partitions_revoked_total", "Partitions handed over in rebalances.", func(s group.Stats) uint64 { return s.Revoked }),
	Counter("consumer_partitions_lost_total", "Partitions lost to a session or revoke timeout.", func(s group.Stats) uint64 { return s.Lost }),
	Counter("consumer_sessions_expired_total", "Members expelled by this node as coordinator.", func(s group.Stats) uint64 { return s.Expelled }),
}
