package metrics

import (
	"slices"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// Topics covers producing, reading and log maintenance.
var Topics = Table[topic.Stats]{
	Counter("produced_records_total", "Records acknowledged to the node's producers.", func(s topic.Stats) uint64 { return s.Records }),
	Counter("produced_bytes_total", "Encoded bytes of acknowledged records.", func(s topic.Stats) uint64 { return s.Bytes }),
	Counter("produced_batches_total", "Batches of acknowledged records.", func(s topic.Stats) uint64 { return s.Batches }),
	Counter("produce_retries_total", "Batches resent.", func(s topic.Stats) uint64 { return s.Retries }),
	Counter("produce_forwarded_total", "Batches forwarded to a remote leader.", func(s topic.Stats) uint64 { return s.Forwarded }),
	Counter("produce_forward_calls_total", "Calls that carried forwarded batches or collected their results.", func(s topic.Stats) uint64 {
		return s.ForwardCalls
	}),
	Counter("produce_lost_records_total", "Records that failed, or may have, after AcksLeader or AcksNone, or without a callback.",
		func(s topic.Stats) uint64 { return s.Lost }),
	Counter("validation_rejections_total", "Calls that Config.Validate rejected.", func(s topic.Stats) uint64 { return s.Invalid }),
	Counter("produce_served_total", "Batches accepted from other nodes.", func(s topic.Stats) uint64 { return s.Served }),
	Counter("fetched_local_total", "Fetches served by a local replica.", func(s topic.Stats) uint64 { return s.FetchedLocal }),
	Counter("fetched_away_total", "Fetches served by a remote replica.", func(s topic.Stats) uint64 { return s.FetchedAway }),
	Counter("log_verified_bytes_total", "Log bytes verified against their checksums.", func(s topic.Stats) uint64 { return s.Verified }),
	Counter("log_repaired_bytes_total", "Log bytes repaired from another replica.", func(s topic.Stats) uint64 { return s.Repaired }),
	Counter("log_damages_total", "Times a log was found corrupt.", func(s topic.Stats) uint64 { return s.Damages }),
	Counter("reclaimed_directories_total", "Directories removed by garbage collection.", func(s topic.Stats) uint64 {
		return s.ReclaimedDirs
	}),
	Counter("reclaimed_bytes_total", "Bytes removed by garbage collection.", func(s topic.Stats) uint64 { return s.ReclaimedBytes }),
	Counter("restored_records_total", "Records restored from quarantine.", func(s topic.Stats) uint64 { return s.Restored }),
	Counter("removed_bytes_total", "Log bytes released by retention, compaction and DeleteRecords.",
		func(s topic.Stats) uint64 { return s.Removed }),
	Counter("writes_shed_total", "Writes that were not sent before their deadlines, because of overload.",
		func(s topic.Stats) uint64 { return s.Shed }),
	Counter("append_conflicts_total", "Conditional appends that were refused.", func(s topic.Stats) uint64 { return s.Conflicts }),
	Counter("produce_duplicates_total", "Calls of ProduceOnce that found their message ID.",
		func(s topic.Stats) uint64 { return s.Duplicates }),
	Counter("produce_deduplication_full_total", "Calls of ProduceOnce refused because a partition held too many message IDs.",
		func(s topic.Stats) uint64 {
			return s.DeduplicationFull
		}),
	Counter("compactions_total", "Compaction passes finished.", func(s topic.Stats) uint64 { return s.Compactions }),
	Counter("compaction_failures_total", "Compaction attempts that failed and will be retried.", func(s topic.Stats) uint64 {
		return s.CompactionFailures
	}),
	Counter("compaction_copied_bytes_total", "Bytes of surviving records copied by compaction.", func(s topic.Stats) uint64 {
		return s.CompactionBytes
	}),
	CounterVec("moves_ended_total", "Moves ended in partitions that the node leads: finished, cancelled.", func(s topic.Stats, emit Emit) {
		emit(float64(s.Moved), "finished")
		emit(float64(s.MovesCancelled), "cancelled")
	}, "how"),
}

// ReplicaStats summarizes a node's replicas, including that of the metadata.
type ReplicaStats struct {
	led, failed, silent, damaged, waits int
	lag, metadataLag                    raftlog.Index
	messageIDs, mostMessageIDs          int
	removing                            float64
}

// ReadReplicas takes the snapshot for Replicas.
func ReadReplicas(store *storage.Store, meta raftlog.Status, topics *topic.Manager) ReplicaStats {
	r := ReplicaStats{
		removing:    float64(store.TrimmedBytes()),
		damaged:     one(topics.MetadataDamage() != nil),
		metadataLag: metadataLag(meta),
	}
	if meta.Role.IsLeader() {
		r.led++
		for _, f := range meta.Progress {
			r.lag = max(r.lag, meta.Last-min(f.Match, meta.Last))
		}
	}
	for _, s := range topics.Status() {
		r.led += one(s.Role.IsLeader())
		r.failed += one(s.Err != nil)
		r.silent += len(s.Silent)
		r.damaged += one(s.Damage != nil)
		r.waits += one(s.RetentionWaits != "")
		r.lag = max(r.lag, s.Lag)
		r.messageIDs += s.MessageIDs
		r.mostMessageIDs = max(r.mostMessageIDs, s.MessageIDs)
	}
	return r
}

// metadataLag returns the number of committed entries that the node has not applied.
func metadataLag(s raftlog.Status) raftlog.Index { return s.Commit - min(s.Applied, s.Commit) }

// Replicas covers replica health and lag.
var Replicas = Table[ReplicaStats]{
	Gauge("groups_led", "Groups that the node leads, including the metadata.", func(s ReplicaStats) int { return s.led }),
	Gauge("replicas_failed", "Local replicas that have stopped or cannot be opened.", func(s ReplicaStats) int { return s.failed }),
	Gauge("replicas_silent", "Replicas of partitions that the node leads, silent for two election timeouts.",
		func(s ReplicaStats) int { return s.silent }),
	Gauge("logs_damaged", "Logs with unrepaired corruption.", func(s ReplicaStats) int { return s.damaged }),
	Gauge("retention_waits", "Partitions led by the node whose retention is paused.", func(s ReplicaStats) int { return s.waits }),
	Gauge("message_ids", "Message IDs that the local replicas hold in memory.", func(s ReplicaStats) int { return s.messageIDs }),
	Gauge("message_ids_partition_max", "Message IDs in the local replica that holds the most.", func(s ReplicaStats) int {
		return s.mostMessageIDs
	}),
	Gauge("removing_bytes", "Released bytes whose files wait for a checkpoint.", func(s ReplicaStats) float64 { return s.removing }),
	Gauge("replication_lag_entries", "Lag of the slowest replica in the groups that the node leads.", func(s ReplicaStats) raftlog.Index {
		return s.lag
	}),
	Gauge("metadata_lag_entries", "Metadata entries committed but not yet applied.", func(s ReplicaStats) raftlog.Index {
		return s.metadataLag
	}),
}

// QuarantineStats is the snapshot for Quarantine.
type QuarantineStats = map[storage.ReasonKind]topic.QuarantineTotal

// Quarantine covers data that is kept but not served.
var Quarantine = Table[QuarantineStats]{
	GaugeVec("quarantined_directories", "Directories in quarantine, by kind.", byKind(func(t topic.QuarantineTotal) float64 {
		return float64(t.Dirs)
	}), "kind"),
	GaugeVec("quarantined_bytes", "Bytes in quarantine.", byKind(func(t topic.QuarantineTotal) float64 { return float64(t.Bytes) }), "kind"),
}

// quarantineKinds lists the kinds with their own series. The rest count as "other".
var quarantineKinds = [...]storage.ReasonKind{
	storage.ReasonOther, storage.ReasonDeleted, storage.ReasonUnknown, storage.ReasonMovedAway, storage.ReasonLonger,
	storage.ReasonMisnamed, storage.ReasonUnmarked, storage.ReasonForeign, storage.ReasonDamaged, storage.ReasonAdopted,
	storage.ReasonRecovery,
}

func byKind(value func(topic.QuarantineTotal) float64) func(QuarantineStats, Emit) {
	return func(totals QuarantineStats, emit Emit) {
		sums := map[storage.ReasonKind]float64{}
		for kind, t := range totals {
			if !slices.Contains(quarantineKinds[:], kind) {
				kind = storage.ReasonOther
			}
			sums[kind] += value(t)
		}
		for _, kind := range quarantineKinds {
			emit(sums[kind], string(kind))
		}
	}
}
