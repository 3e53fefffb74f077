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
	"github.com/stelelog/stele/internal/labeled"
	"github.com/stelelog/stele/internal/status"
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
	groups  map[string]int64
	topics  map[labeled.Key]uint64
	unknown int
}

func (s LagStats) topicSeries(emit Emit) {
	for k, lag := range labeled.Largest(s.topics, func(lag uint64) uint64 { return lag }, func(a, b uint64) uint64 { return a + b }) {
		emit(float64(lag), k.Name, k.Topic)
	}
}

// series emits the groups with the most lag, and the sum of the others.
func (s LagStats) series(emit Emit) {
	names := slices.SortedFunc(maps.Keys(s.groups), func(a, b string) int {
		return cmp.Or(cmp.Compare(s.groups[b], s.groups[a]), cmp.Compare(a, b))
	})
	var other int64
	for i, name := range names {
		if i < maxLagSeries && name != labeled.OtherName {
			emit(float64(s.groups[name]), name)
		} else {
			other += s.groups[name]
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
				if p.Target != nil && p.Target.Add.Node != 0 {
					nodes[p.Target.Add.Node] = true
				}
			}
		}
	}
	return nodes
}

func (v lagView) stats() LagStats {
	s := LagStats{groups: map[string]int64{}, topics: map[labeled.Key]uint64{}}
	for _, g := range v.groups {
		name := strings.ToValidUTF8(g.Name, "\uFFFD") // Prometheus panics on other labels
		var sum storage.Offset
		for _, t := range g.Topics {
			topic, active := v.topics[t.Topic]
			var lag storage.Offset
			for i, p := range topic.Partitions {
				if l := v.leaders[p.Group]; l != nil && i < len(t.Offsets) {
					lag += max(l.End-max(t.Offsets[i], l.Start), 0)
				} else {
					s.unknown++
				}
			}
			sum += lag
			if active {
				s.topics[labeled.Key{Topic: topic.Name, Name: name}] += uint64(lag)
			}
		}
		s.groups[name] += int64(sum)
	}
	return s
}
