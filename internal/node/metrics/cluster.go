package metrics

import (
	"time"

	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
)

// ClusterStats is a node's view of its cluster.
type ClusterStats struct {
	Seats                                  map[membership.Seat]int
	Dead, Leaving, Blocked, Spared, Strays int // members
	RetiredTopics                          int
	Leaderless                             time.Duration
}

// Cluster covers members and topics.
var Cluster = Table[ClusterStats]{
	GaugeVec("members", "Members by role: voter, learner, none.", func(s ClusterStats, emit Emit) {
		for _, seat := range []membership.Seat{membership.SeatVoter, membership.SeatLearner, membership.SeatNone} {
			emit(float64(s.Seats[seat]), seat.String())
		}
	}, "seat"),
	Gauge("members_dead", "Members marked dead.", func(s ClusterStats) int { return s.Dead }),
	Gauge("members_leaving", "Members being decommissioned.", func(s ClusterStats) int { return s.Leaving }),
	Gauge("members_spared", "Unresponsive voters not marked dead because too few would remain (metadata leader only).",
		func(s ClusterStats) int { return s.Spared }),
	Gauge("members_stray", "Metadata voters without a member record (metadata leader only).", func(s ClusterStats) int { return s.Strays }),
	Gauge("members_blocked", "Decommissions waiting for an operator.", func(s ClusterStats) int { return s.Blocked }),
	Gauge("topics_retired", "Deleted topics in their grace period.", func(s ClusterStats) int { return s.RetiredTopics }),
	Counter("leaderless_seconds_total", "Time without a known metadata leader.", func(s ClusterStats) float64 {
		return s.Leaderless.Seconds()
	}),
}

// Metadata covers the metadata store.
var Metadata = Table[*metastore.Store]{
	Gauge("partitions_under_replicated", "Partitions in the cluster with too few replicas on live nodes.", underReplicated),
	Gauge("moves", "Replica moves in progress.", func(s *metastore.Store) int { return len(s.Moves()) }),
	Gauge("moves_stuck", "Replica moves that make no progress.", func(s *metastore.Store) (n int) {
		for _, m := range s.Moves() {
			n += one(m.Target.Stuck)
		}
		return n
	}),
	GaugeVec("members_impaired", "Members that are not dead but get no new replicas.", func(s *metastore.Store, emit Emit) {
		for i := metastore.NeverReached; i <= metastore.DiskFailing; i++ {
			n := 0
			for _, m := range s.Members() {
				n += one(m.Liveness.Impairment == i && !m.Liveness.Dead)
			}
			emit(float64(n), i.String())
		}
	}, "reason"),
	CounterVec("metadata_checks_total", "Metadata comparisons led by the node: agreed, split, no_majority, lost.",
		func(s *metastore.Store, emit Emit) {
			emitAll(emit, s.StateHashStats().Rounds)
		}, "result"),
	CounterVec("confirmations_total",
		"Deletion confirmations requested: confirmed, unread, not_so, held, no_majority, dissent.",
		func(s *metastore.Store, emit Emit) {
			stats := s.ConfirmStats()
			emit(float64(stats.Confirmed), "confirmed")
			emitAll(emit, stats.Refused)
		}, "result"),
}
