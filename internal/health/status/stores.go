package status

import (
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// A StoreState is the state of one node's copy of a store.
type StoreState uint8

// The states of a store's copy.
const (
	StoreAbsent StoreState = iota // the node has not started it
	StoreLoading
	StoreFailed
	StoreServing
)

// StoreIn returns the state of a topic's store among the machines that a node reports.
func StoreIn(machines []Machine, topic string) StoreState {
	i := slices.IndexFunc(machines, func(m Machine) bool { return m.Topic == topic })
	switch {
	case i < 0:
		return StoreAbsent
	case machines[i].Serving:
		return StoreServing
	case machines[i].Failure != "":
		return StoreFailed
	}
	return StoreLoading
}

// storeProblems reports a store that no replica serves, although its log is available.
func storeProblems(s *Survey, t *metastore.Topic, partitions map[storage.GroupID]*Partition) []problem.Problem {
	if !reserved.RunsStore(t) || s.New[t.Partitions[0].Group] {
		return nil
	}
	commands := partitions[t.Partitions[0].Group]
	if commands.Report == nil {
		return nil // the partition's own problem has the cause
	}

	var states []string
	for i, a := range t.Partitions[0].Replicas {
		at := slices.IndexFunc(s.Members, func(m Member) bool { return m.Node == a.Node })
		if at < 0 {
			continue
		}
		m := &s.Members[at]
		if m.Err != nil && !commands.Down[i] {
			return nil // only this node cannot reach it, so it may well serve
		}

		switch StoreIn(m.Machines, t.Name) {
		case StoreServing:
			return nil
		case StoreLoading:
			states = append(states, "It is loading on "+m.Name+".")
		case StoreFailed:
			states = append(states, "It has stopped on "+m.Name+".")
		}
	}

	if len(states) == 0 {
		return nil // the nodes have yet to learn of it
	}
	return []problem.Problem{problem.StoreUnavailable.Of(problem.Subject{Topic: t.Name}, strings.Join(states, " "))}
}
