package metrics

import (
	"slices"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// Topics covers producing, reading and log maintenance.
var Topics = Table[topic.Stats]{
	Counter("produced_records_total", "Records produced through this node and acknowledged.", func(s topic.Stats) uint64 { return s.Records }),
	Counter("produced_bytes_total", "Their bytes.", func(s topic.Stats) uint64 { return s.Bytes }),
	Counter("produced_batches_total", "Batches that they travelled in.", func(s topic.Stats) uint64 { return s.Batches }),
	Counter("produce_retries_total", "Batches that were sent again.", func(s topic.Stats) uint64 { return s.Retries }),
	Counter("produce_forwarded_total", "Batches sent to a leader on another node.", func(s topic.Stats) uint64 { return s.Forwarded }),
	Counter("produce_forward_calls_total", "Calls that carried forwarded batches or collected their results.", func(s topic.Stats) uint64 { return s.ForwardCalls }),
	Counter("produce_lost_records_total", "Records that failed after AcksLeader or AcksNone acknowledged them.", func(s topic.Stats) uint64 { return s.Lost }),
	Counter("validation_rejections_total", "Calls that Config.Validate rejected.", func(s topic.Stats) uint64 { return s.Invalid }),
	Counter("produce_served_total", "Batches taken in for other nodes.", func(s topic.Stats) uint64 { return s.Served }),
	Counter("fetched_local_total", "Fetches answered by a replica of this node.", func(s topic.Stats) uint64 { return s.FetchedLocal }),
	Counter("fetched_away_total", "Fetches answered by another node.", func(s topic.Stats) uint64 { return s.FetchedAway }),
	Counter("log_verified_bytes_total", "Bytes of partition logs that were compared with their checksums.", func(s topic.Stats) uint64 { return s.Verified }),
	Counter("log_repaired_bytes_total", "Bytes of partition logs that were got again from another replica.", func(s topic.Stats) uint64 { return s.Repaired }),
	Counter("log_damages_total", "Times that a partition log was found to be damaged.", func(s topic.Stats) uint64 { return s.Damages }),
	Counter("reclaimed_directories_total", "Directories that were set aside on the node and unlinked, against proofs.", func(s topic.Stats) uint64 { return s.ReclaimedDirs }),
	Counter("reclaimed_bytes_total", "Bytes of the files in them.", func(s topic.Stats) uint64 { return s.ReclaimedBytes }),
	Counter("restored_records_total", "Records appended again from quarantine on the node.", func(s topic.Stats) uint64 { return s.Restored }),
	Counter("removed_bytes_total", "Bytes of log of the node's replicas that retention let go.", func(s topic.Stats) uint64 { return s.Removed }),
	Counter("append_conflicts_total", "Conditional appends that were refused.", func(s topic.Stats) uint64 { return s.Conflicts }),
	Counter("compactions_total", "Compaction passes finished.", func(s topic.Stats) uint64 { return s.Compactions }),
	Counter("compaction_failures_total", "Compaction attempts that failed and will be retried.", func(s topic.Stats) uint64 { return s.CompactionFailures }),
	Counter("compaction_copied_bytes_total", "Bytes of surviving records copied by compaction.", func(s topic.Stats) uint64 { return s.CompactionBytes }),
	CounterVec("moves_ended_total", "Moves of partitions led by the node that have ended.", func(s topic.Stats, emit Emit) {
		emit(float64(s.Moved), "finished")
		emit(float64(s.MovesCancelled), "cancelled")
	}, "how"),
}

// ReplicaStats summarizes a node's replicas, including that of the metadata.
type ReplicaStats struct {
	led, failed, silent, damaged, waits int
	lag, metadataLag                    raftlog.Index
	removing                            float64
}

// ReadReplicas takes the snapshot for Replicas.
func ReadReplicas(store *storage.Store, meta raftlog.Status, topics *topic.Manager) ReplicaStats {
	r := ReplicaStats{removing: float64(store.TrimmedBytes()), damaged: one(topics.MetadataDamage() != nil), metadataLag: metadataLag(meta)}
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
	}
	return r
}

// metadataLag returns the number of committed entries that the node has not applied.
func metadataLag(s raftlog.Status) raftlog.Index { return s.Commit - min(s.Applied, s.Commit) }

// Replicas covers replica health and lag.
var Replicas = Table[ReplicaStats]{
	Gauge("groups_led", "Raft groups that the node leads.", func(s ReplicaStats) int { return s.led }),
	Gauge("replicas_failed", "Replicas of partitions on the node that take no part or cannot be opened.", func(s ReplicaStats) int { return s.failed }),
	Gauge("replicas_silent", "Replicas of partitions led by the node that it does not hear from.", func(s ReplicaStats) int { return s.silent }),
	Gauge("logs_damaged", "Partition logs of which some cannot be read.", func(s ReplicaStats) int { return s.damaged }),
	Gauge("retention_waits", "Partitions led by the node that do not remove what may be due.", func(s ReplicaStats) int { return s.waits }),
	Gauge("removing_bytes", "Bytes of them whose files wait for the next checkpoints.", func(s ReplicaStats) float64 { return s.removing }),
	Gauge("replication_lag_entries", "Entries that the replica furthest behind, of the groups that the node leads, lacks.", func(s ReplicaStats) raftlog.Index { return s.lag }),
	Gauge("metadata_lag_entries", "Entries of the metadata that the node knows to be committed and has not applied.", func(s ReplicaStats) raftlog.Index { return s.metadataLag }),
}

// QuarantineStats is the snapshot for Quarantine.
type QuarantineStats = map[storage.ReasonKind]topic.QuarantineTotal

// Quarantine covers data that is kept but not served.
var Quarantine = Table[QuarantineStats]{
	GaugeVec("quarantined_directories", "Directories in quarantine on the node, by why they are there.", byKind(func(t topic.QuarantineTotal) float64 { return float64(t.Dirs) }), "kind"),
	GaugeVec("quarantined_bytes", "Bytes of the files in them.", byKind(func(t topic.QuarantineTotal) float64 { return float64(t.Bytes) }), "kind"),
}

// quarantineKinds lists the kinds with their own series. The rest count as "other".
var quarantineKinds = [...]storage.ReasonKind{
	storage.ReasonOther, storage.ReasonDeleted, storage.ReasonUnknown, storage.ReasonMovedAway, storage.ReasonLonger,
	storage.ReasonMisnamed, storage.ReasonUnmarked, storage.ReasonForeign, storage.ReasonDamaged, storage.ReasonAdopted, storage.ReasonRecovery,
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
