package status

import (
	"cmp"
	"slices"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// A GroupLag is what all reports together say of a consumer group.
type GroupLag struct {
	ConsumerGroup
	Coordinator string   // the member's name
	TopicNames  []string // sorted
	Lag         storage.Offset
	Incomplete  bool // some partitions are not counted
}

// Groups returns the consumer groups whose coordinators have reported, the largest lag first.
// partitions is the result of Partitions.
func (s *Survey) Groups(partitions map[storage.GroupID]*Partition) (all []GroupLag) {
	active := s.activeTopics()
	for _, coordinator := range partitions {
		if coordinator.Report == nil {
			continue
		}
		for _, g := range coordinator.Report.Consumers {
			group := GroupLag{ConsumerGroup: g, Coordinator: coordinator.Leader}
			for _, positions := range g.Topics {
				if t := active[positions.Topic]; t != nil {
					group.add(t, positions.Offsets, partitions)
				}
			}
			slices.Sort(group.TopicNames)
			all = append(all, group)
		}
	}
	slices.SortFunc(all, func(a, b GroupLag) int { return cmp.Or(cmp.Compare(b.Lag, a.Lag), cmp.Compare(a.Name, b.Name)) })
	return all
}

// add counts a topic, in which the group is at offsets.
func (g *GroupLag) add(t *metastore.Topic, offsets []storage.Offset, partitions map[storage.GroupID]*Partition) {
	g.TopicNames = append(g.TopicNames, t.Name)
	for i, place := range t.Partitions {
		if p := partitions[place.Group]; p.Known() && i < len(offsets) {
			g.Lag += max(p.Report.End-max(offsets[i], p.Report.Start), 0)
		} else {
			g.Incomplete = true
		}
	}
}

func (s *Survey) activeTopics() map[storage.Incarnation]*metastore.Topic {
	active := map[storage.Incarnation]*metastore.Topic{}
	for i, t := range s.Topics {
		if t.State == metastore.TopicActive {
			active[t.Incarnation] = &s.Topics[i]
		}
	}
	return active
}
