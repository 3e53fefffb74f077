package topic

import (
	"maps"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// A scope is the part of the metadata that one pass of the reconciler examines.
type scope struct {
	all      bool                         // every topic is in scope
	deleted  bool                         // a topic may have been deleted
	topics   map[storage.Incarnation]bool // in scope; true if any of it is assigned here
	assigned []metastore.NodeAssignment   // of those topics, by name and partition
}

// nextScope returns the topics that changed since the last pass. It returns all
// topics if all is set or any replica is in recovery.
func (rc *reconciler) nextScope(all bool) (s scope, err error) {
	meta, node := rc.m.cfg.Meta, rc.m.cfg.Node
	changes, rescanned := meta.TopicChanges(&rc.cursor)
	s.all = all || rescanned || len(rc.retries)+len(rc.fills)+len(rc.restores) > 0 || meta.Failed() != nil
	s.topics = map[storage.Incarnation]bool{}
	if s.all {
		s.deleted = true
		s.assigned, err = meta.ListAssignments(node)
	} else {
		for _, c := range changes {
			s.add(c, node)
		}
	}
	for _, a := range s.assigned {
		s.topics[a.Topic.Incarnation] = true
	}
	return s, err
}

func (s *scope) add(c metastore.TopicChange, node storage.NodeID) {
	s.topics[c.Incarnation] = false
	if c.New == nil {
		s.deleted = true
		return
	}
	for _, p := range c.New.Partitions {
		if id, ok := p.On(node); ok {
			target := p.Target.Adds() && p.Target.Add.Replica == id
			s.assigned = append(s.assigned, metastore.NodeAssignment{Topic: c.New, Partition: p, Replica: id, Target: target})
		}
	}
}

// unassigned reports whether a topic is in scope and has no replica on this node.
func (s *scope) unassigned(i storage.Incarnation) bool {
	assigned, listed := s.topics[i]
	return !assigned && (listed || s.all)
}

// within returns a copy of the entries of m that are in scope.
func within[V any](s *scope, m map[storage.Incarnation]V) map[storage.Incarnation]V {
	if s.all {
		return maps.Clone(m)
	}
	part := map[storage.Incarnation]V{}
	for i := range s.topics {
		if v, ok := m[i]; ok {
			part[i] = v
		}
	}
	return part
}
