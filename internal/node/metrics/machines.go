package metrics

import "github.com/stelelog/stele/internal/health/status"

// Machines covers the state machines, key-value stores, leases and schedules that run on a node.
var Machines = Table[[]status.Machine]{
	GaugeVec("state_serving", "1 if the node's copy has caught up.", perMachine(func(m status.Machine) int {
		return one(m.Serving)
	}), "topic"),
	GaugeVec("state_failed", "1 if the node's copy has stopped with an error.", perMachine(func(m status.Machine) int {
		return one(m.Failure != "")
	}), "topic"),
	GaugeVec("state_lag", "Entries in the node's replica of the log that its copy has not applied.",
		perMachine(func(m status.Machine) int64 { return m.Lag }), "topic"),
	GaugeVec("state_items", "Keys, leases or scheduled records.", perMachine(func(m status.Machine) uint64 { return m.Items }), "topic"),
	GaugeVec("state_timers", "Records of a scheduler or key-value store that wait for their time.",
		perMachine(func(m status.Machine) uint64 { return m.Timers }), "topic"),
	GaugeVec("state_undelivered", "Records of a scheduler or key-value store that are due and not yet known to be in their topics.",
		perMachine(func(m status.Machine) uint64 { return m.Undelivered }), "topic"),
	CounterVec("state_lost_total", "Records of a scheduler or key-value store that were discarded because their topic was deleted.",
		perMachine(func(m status.Machine) uint64 { return m.Lost }), "topic"),
	CounterVec("state_snapshots_total", "Snapshots that the node has written.", perMachine(func(m status.Machine) uint64 {
		return m.Snapshots
	}), "topic"),
	CounterVec("state_snapshot_failures_total", "Snapshots that failed. The log grows until one succeeds.",
		perMachine(func(m status.Machine) uint64 {
			return m.SnapshotFailures
		}), "topic"),
	CounterVec("state_restores_total", "Snapshots that the node has restored.", perMachine(func(m status.Machine) uint64 {
		return m.Restores
	}), "topic"),
}

// StoreCommitCounts is the snapshot of StoreCommits.
type StoreCommitCounts struct {
	ReturnedEarly uint64
	Repeats       uint64
}

// StoreCommits covers a node's commits to key-value stores.
var StoreCommits = Table[StoreCommitCounts]{
	Counter("kv_commits_returned_early_total", "Commits to key-value stores that returned before their records were known to be in their topics.",
		func(c StoreCommitCounts) uint64 { return c.ReturnedEarly }),
	Counter("kv_transaction_repeats_total", "Times that a transaction of a key-value store ran its function again, after a conflict.",
		func(c StoreCommitCounts) uint64 { return c.Repeats }),
}

func perMachine[N number](value func(status.Machine) N) func([]status.Machine, Emit) {
	return func(all []status.Machine, emit Emit) {
		for _, m := range all {
			emit(float64(value(m)), m.Topic)
		}
	}
}
