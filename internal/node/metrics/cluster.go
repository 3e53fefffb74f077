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
	GaugeVec("members", "Members of the cluster by seat.", func(s ClusterStats, emit Emit) {
		for _, seat := range []membership.Seat{membership.SeatVoter, membership.SeatLearner, membership.SeatNone} {
			emit(float64(s.Seats[seat]), seat.String())
		}
	}, "seat"),
	Gauge("members_dead", "Members that are marked dead.", func(s ClusterStats) int { return s.Dead }),
	Gauge("members_leaving", "Members on their way out.", func(s ClusterStats) int { return s.Leaving }),
	Gauge("members_spared", "Silent voters that are not marked dead, because too few would be left; told by the leader.", func(s ClusterStats) int { return s.Spared }),
	Gauge("members_stray", "Voters on the metadata that no member is; told by the leader.", func(s ClusterStats) int { return s.Strays }),
	Gauge("members_blocked", "Members on their way out that wait for a person.", func(s ClusterStats) int { return s.Blocked }),
	Gauge("topics_retired", "Topics that were deleted with a grace that lasts.", func(s ClusterStats) int { return s.RetiredTopics }),
	Counter("leaderless_seconds_total", "Time for which the node saw no leader of the metadata.", func(s ClusterStats) float64 { return s.Leaderless.Seconds() }),
}

// Metadata covers the metadata store.
var Metadata = Table[*metastore.Store]{
	Gauge("partitions_under_replicated", "Partitions in the cluster with too few replicas on live nodes.", underReplicated),
	Gauge("moves", "Replicas of partitions on their way to another node.", func(s *metastore.Store) int { return len(s.Moves()) }),
	Gauge("moves_stuck", "Moves that make no progress.", func(s *metastore.Store) (n int) {
		for _, m := range s.Moves() {
			n += one(m.Target.Stuck)
		}
		return n
	}),
	GaugeVec("members_impaired", "Members that are not dead but get no new replicas, by reason.", func(s *metastore.Store, emit Emit) {
		for i := metastore.NeverReached; i <= metastore.DiskFailing; i++ {
			n := 0
			for _, m := range s.Members() {
				n += one(m.Liveness.Impairment == i && !m.Liveness.Dead)
			}
			emit(float64(n), i.String())
		}
	}, "reason"),
	CounterVec("metadata_checks_total", "Comparisons of all nodes' metadata that the node led, by what came of them.", func(s *metastore.Store, emit Emit) { emitAll(emit, s.StateHashStats().Rounds) }, "result"),
	CounterVec("confirmations_total", "Questions of the node to the voters whether something is over, by what came of them.", func(s *metastore.Store, emit Emit) {
		stats := s.ConfirmStats()
		emit(float64(stats.Confirmed), "confirmed")
		emitAll(emit, stats.Refused)
	}, "result"),
}
