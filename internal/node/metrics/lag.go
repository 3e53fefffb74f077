package metrics

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/health/labeled"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

const (
	// maxLagSeries bounds the consumer groups that one node exports by name.
	maxLagSeries = 100
	// reportTimeout bounds how long an unresponsive node can delay a scrape.
	reportTimeout = time.Second
)

// ConsumerLag covers the consumer groups that a node coordinates.
var ConsumerLag = Table[LagStats]{
	GaugeVec("consumer_lag", "Uncommitted offsets of a consumer group that the node coordinates.", LagStats.series, "consumer_group"),
	GaugeVec("consumer_topic_lag", "The same by topic.", LagStats.topicSeries, "consumer_group", "topic"),
	Gauge("consumer_lag_unknown_partitions", "Partitions left out of the lag, counted once per group.",
		func(s LagStats) int { return s.unknown }),
}

// LagStats is the snapshot of [ConsumerLag].
type LagStats struct {
	groups  map[string]groupLag
	topics  map[labeled.Key]groupLag
	unknown int
}

// A groupLag is the lag of a group, in one topic or in all.
type groupLag struct {
	offsets    uint64
	hasMembers bool
}

func (l groupLag) plus(other groupLag) groupLag {
	return groupLag{offsets: l.offsets + other.offsets, hasMembers: l.hasMembers || other.hasMembers}
}

// ranking returns a function that is higher for a lag that needs one of so many series more. Half of the series go to
// the groups with members that lag most, because the lag of an abandoned group only grows. The rest go by lag alone, so
// that a group whose consumers are all down keeps its series too.
func ranking[K comparable](all map[K]groupLag, series int) func(groupLag) uint64 {
	var live []uint64
	for _, l := range all {
		if l.hasMembers {
			live = append(live, l.offsets)
		}
	}
	slices.Sort(live)

	// Equal lags are left out together, or a hundred groups that lag by one record would all come first.
	var cutoff uint64
	if beyond := len(live) - series/2; beyond > 0 {
		cutoff = live[beyond-1]
	}

	return func(l groupLag) uint64 {
		if l.hasMembers && l.offsets > cutoff {
			return 1<<63 | l.offsets
		}
		return l.offsets
	}
}

func (s LagStats) topicSeries(emit Emit) {
	for k, lag := range labeled.Largest(s.topics, ranking(s.topics, labeled.Max), groupLag.plus) {
		emit(float64(lag.offsets), k.Name, k.Topic)
	}
}

// series emits the groups with the highest rank, and the sum of the others.
func (s LagStats) series(emit Emit) {
	rank := ranking(s.groups, maxLagSeries)
	names := slices.SortedFunc(maps.Keys(s.groups), func(a, b string) int {
		return cmp.Or(cmp.Compare(rank(s.groups[b]), rank(s.groups[a])), cmp.Compare(a, b))
	})
	var other uint64
	for i, name := range names {
		if i < maxLagSeries && name != labeled.OtherName {
			emit(float64(s.groups[name].offsets), name)
		} else {
			other += s.groups[name].offsets
		}
	}
	emit(float64(other), labeled.OtherName)
}

// ReadLag measures the groups that the node coordinates. It takes end offsets from
// status reports, which need no quorum and wake no idle partition. A node that
// coordinates no group sends no request.
func ReadLag(source status.Source) LagStats {
	local := source.Local()
	v := lagView{topics: map[storage.Incarnation]metastore.Topic{}, leaders: map[storage.GroupID]*status.Leader{}}
	for _, l := range local.Leaders {
		v.groups = append(v.groups, l.Consumers...)
	}
	for _, t := range source.Topics {
		if t.State == metastore.TopicActive {
			v.topics[t.Incarnation] = t
		}
	}
	v.add(local)
	remote := v.missing()
	delete(remote, source.Node)
	for _, r := range fetchReports(source, slices.Collect(maps.Keys(remote))) {
		v.add(r)
	}
	return v.stats()
}

// fetchReports returns the nodes' reports. That of a node that fails is empty.
func fetchReports(source status.Source, nodes []storage.NodeID) []status.Report {
	ctx, cancel := clock.CancelAfter(context.Background(), reportTimeout)
	defer cancel()
	reports := make([]status.Report, len(nodes))
	var calls sync.WaitGroup
	for i, node := range nodes {
		calls.Go(func() {
			if body, err := source.Call(ctx, node, status.Method, nil); err == nil {
				reports[i], _ = status.Decode(body)
			}
		})
	}
	calls.Wait()
	return reports
}

// A lagView joins the offsets of groups with the ranges of their partitions.
type lagView struct {
	groups  []status.ConsumerGroup
	topics  map[storage.Incarnation]metastore.Topic
	leaders map[storage.GroupID]*status.Leader
}

// add records the leaders in r, unless one of a later term is known.
func (v lagView) add(r status.Report) {
	for i := range r.Leaders {
		l := &r.Leaders[i]
		if known := v.leaders[l.Group]; !l.Starting && (known == nil || known.Term < l.Term) {
			v.leaders[l.Group] = l
		}
	}
}

// missing returns the nodes that may lead a consumed partition with no known leader.
func (v lagView) missing() map[storage.NodeID]bool {
	nodes := map[storage.NodeID]bool{}
	for _, g := range v.groups {
		for _, t := range g.Topics {
			for _, p := range v.topics[t.Topic].Partitions {
				if v.leaders[p.Group] != nil {
					continue
				}
				for _, r := range p.Replicas {
					nodes[r.Node] = true
				}
				for _, r := range p.Target.Added() {
					nodes[r.Node] = true
				}
			}
		}
	}
	return nodes
}

func (v lagView) stats() LagStats {
	s := LagStats{groups: map[string]groupLag{}, topics: map[labeled.Key]groupLag{}}
	for _, g := range v.groups {
		name := strings.ToValidUTF8(g.Name, "\uFFFD") // Prometheus panics on other labels
		sum := s.groups[name]
		for _, t := range g.Topics {
			topic, active := v.topics[t.Topic]
			lag := groupLag{hasMembers: g.Members > 0}
			for i, p := range topic.Partitions {
				if l := v.leaders[p.Group]; l != nil && i < len(t.Offsets) {
					lag.offsets += uint64(max(l.End-max(t.Offsets[i], l.Start), 0))
				} else {
					s.unknown++
				}
			}

			sum = sum.plus(lag)
			if active {
				key := labeled.Key{Topic: topic.Name, Name: name}
				s.topics[key] = s.topics[key].plus(lag)
			}
		}
		s.groups[name] = sum
	}
	return s
}
