package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/stelelog/stele/raftlog"
)

// Raft covers the raft groups and the journal.
var Raft = Table[raftlog.Stats]{
	Gauge("groups", "Raft groups running on the node.", func(s raftlog.Stats) int64 { return int64(s.Groups) }),
	Gauge("groups_asleep", "Idle raft groups that send no heartbeats.", func(s raftlog.Stats) int64 { return int64(s.GroupsAsleep) }),
	Counter("history_errors_total", "Times this node or a follower of it halted with a rolled-back or conflicting history.",
		func(s raftlog.Stats) uint64 {
			return s.HistoryErrors
		}),
	Gauge("groups_failed", "Raft groups that have failed on the node.", func(s raftlog.Stats) int64 { return int64(s.GroupsFailed) }),
	Gauge("uncommitted_bytes", "Proposed bytes waiting for a quorum.", func(s raftlog.Stats) int64 { return s.UncommittedBytes }),
	Counter("journal_rounds_total", "Journal group commits.", func(s raftlog.Stats) uint64 { return s.Rounds }),
	Counter("journal_bytes_total", "Entry bytes written to the journal.", func(s raftlog.Stats) uint64 { return s.RoundBytes }),
	Counter("journal_referenced_bytes_total", "Entry bytes written once, to a partition log; the journal only refers to them.",
		func(s raftlog.Stats) uint64 {
			return s.PrewrittenBytes
		}),
	Counter("journal_rotations_total", "Journal file rotations.", func(s raftlog.Stats) uint64 { return s.Rotations }),
	Counter("journal_stalls_total", "Times that the disk has stalled.", func(s raftlog.Stats) uint64 { return s.Stalls }),
	Counter("checkpoints_total", "Checkpoints written.", func(s raftlog.Stats) uint64 { return s.Checkpoints }),
	Counter("proposals_total", "Proposals accepted by local leaders.", func(s raftlog.Stats) uint64 { return s.Proposals }),
	Counter("proposals_failed_total", "Proposals rejected or ended with an unknown outcome.", func(s raftlog.Stats) uint64 {
		return s.ProposalsFailed
	}),
	Counter("proposals_overloaded_total", "Proposals rejected because too many bytes were uncommitted.", func(s raftlog.Stats) uint64 {
		return s.Overloads
	}),
	Counter("linearizable_reads_total", "Linearizable reads confirmed by a leader.", func(s raftlog.Stats) uint64 { return s.Reads }),
	Counter("entries_applied_total", "Entries applied in all groups.", func(s raftlog.Stats) uint64 { return s.EntriesApplied }),
	Counter("elections_won_total", "Times a local replica became leader.", func(s raftlog.Stats) uint64 { return s.ElectionsWon }),
	Counter("leadership_lost_total", "Times a local replica stopped being leader.", func(s raftlog.Stats) uint64 { return s.LeadershipLost }),
	CounterVec("messages_total", "Raft messages: sent, received, stray, dropped.", func(s raftlog.Stats, emit Emit) {
		emit(float64(s.MessagesSent), "sent")
		emit(float64(s.MessagesReceived), "received")
		emit(float64(s.MessagesStray), "stray")
		emit(float64(s.MessagesDropped), "dropped")
	}, "way"),
	{name: "journal_sync_seconds", help: "Time to write and sync one group commit.", collect: syncLatency},
}

func syncLatency(s raftlog.Stats, desc *prometheus.Desc, out chan<- prometheus.Metric) {
	buckets := map[float64]uint64{}
	var count uint64
	for i, n := range s.SyncLatency.Counts {
		count += n
		if i < len(s.SyncLatency.Bounds) {
			buckets[s.SyncLatency.Bounds[i].Seconds()] = count
		}
	}
	out <- prometheus.MustNewConstHistogram(desc, count, s.SyncLatency.Sum.Seconds(), buckets)
}
