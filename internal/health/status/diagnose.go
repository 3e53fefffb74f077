package status

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/text/units"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// Diagnose returns the problems that follow from a survey. Most have no start time. It is a pure function.
func Diagnose(s *Survey) (all []problem.Problem) {
	// A node that finds no cluster has no quorum to lose, and does not become ready by itself.
	notFound := func(p problem.Problem) bool { return p.Code == problem.ClusterNotFound.Code }
	if len(s.Members) == 1 && slices.ContainsFunc(s.Members[0].Problems, notFound) {
		return nil
	}

	anyReady := false
	for i := range s.Members {
		anyReady = anyReady || s.Members[i].Readiness == ready
		all = append(all, memberProblems(&s.Members[i], s.Members)...)
	}
	if !anyReady {
		all = append(all, problem.NoReadyNode.Of(problem.Subject{}, "The metadata may have no quorum. This is what "+s.Self+" can reach."))
	}
	all = append(all, erasureProblems(s.Members)...)
	partitions := s.Partitions()
	for i := range s.Topics {
		all = append(all, topicProblems(&s.Topics[i], partitions, s.New)...)
		all = append(all, storeProblems(s, &s.Topics[i], partitions)...)
	}
	return append(all, archiveProblems(s, partitions)...)
}

// erasureProblems names the members that erase less promptly than another, or not at all.
func erasureProblems(members []Member) (all []problem.Problem) {
	var strictest *Member
	for i, m := range members {
		if m.EraseWithin > 0 && (strictest == nil || m.EraseWithin < strictest.EraseWithin) {
			strictest = &members[i]
		}
	}
	for _, m := range members {
		if strictest != nil && m.Readiness == ready && m.EraseWithin != strictest.EraseWithin {
			detail := fmt.Sprintf("%s has EraseWithin %s, and %s has %s",
				m.Name, units.FormatDuration(m.EraseWithin), strictest.Name, units.FormatDuration(strictest.EraseWithin))
			all = append(all, problem.ErasureLate.Of(problem.Subject{Node: m.Name}, detail))
		}
	}
	return all
}

// replacedBy reports whether o is a later node with m's name, and responds. Commands take the name for the
// latest. A node that is still joining has no ID.
func (m *Member) replacedBy(o Member) bool {
	return o.Name == m.Name && (o.Node > m.Node || o.Node == 0) && o.Err == nil
}

func memberProblems(m *Member, members []Member) (all []problem.Problem) {
	node := problem.Subject{Node: m.Name}
	switch state, detail := m.State(); state {
	case Ready:
	case Dead, Unreachable:
		kind := problem.NodeDown
		if slices.ContainsFunc(members, m.replacedBy) {
			kind = problem.NodeReplaced
		} else if m.Liveness.Disposable {
			kind = problem.NodeDisposable
		}
		all = append(all, kind.Of(node, detail))
	case Degraded:
		all = append(all, problem.NodeDegraded.Of(node, detail))
	default:
		all = append(all, problem.NodeNotReady.Of(node, string(state)+": "+detail))
	}
	all = append(all, StoppedMachines(m.Name, m.Machines)...)
	for _, q := range m.Quarantine {
		if q.Held() {
			all = append(all, problem.DataQuarantined.Of(node, fmt.Sprintf("%d bytes of %s data", q.Bytes, q.Kind)))
		}
	}
	return all
}

// StoppedMachines returns the problems of the state machines and stores on a member or client.
func StoppedMachines(node string, machines []Machine) (all []problem.Problem) {
	for _, m := range machines {
		if m.Failure != "" {
			all = append(all, problem.MachineStopped.Of(problem.Subject{Node: node, Topic: m.Topic}, m.Failure))
		}
	}
	return all
}

// DiskProblems returns the problems of a node's disk. It is running out once the room above the reserve is less
// than an eighth of the node's logs, or half of the reserve. The volume's size says little, for others may share it.
// largest says what takes the most space, and is called only if there is a problem.
func DiskProblems(node problem.Subject, s storage.Space, logBytes int64, largest func() string) []problem.Problem {
	kind := problem.DiskLow
	switch {
	case s.Low:
		kind = problem.DiskFull
	case s.Left()-s.Reserve >= max(logBytes/8, s.Reserve/2):
		return nil
	}

	detail := fmt.Sprintf("%d MiB are left, and writes end at %d MiB. The node's logs take %d MiB. %s",
		s.Left()>>20, s.Reserve>>20, logBytes>>20, largest())
	return []problem.Problem{kind.Of(node, strings.TrimSpace(detail))}
}

// Held reports whether the data stays until an operator decides.
func (q Quarantine) Held() bool {
	return q.Kind != storage.ReasonDeleted && q.Kind != storage.ReasonMovedAway
}

// Crowded reports whether the partition has used 90% of its room for message IDs.
func (l *Leader) Crowded() bool {
	return l.MessageIDLimit > 0 && l.MessageIDs >= l.MessageIDLimit-l.MessageIDLimit/10
}

var partitionKinds = map[PartitionState]*problem.Kind{
	Lost:            problem.PartitionsLost,
	Offline:         problem.PartitionsOffline,
	Unreported:      problem.PartitionsUnreported,
	UnderReplicated: problem.PartitionsUnderReplicated,
	Lagging:         problem.PartitionsLagging,
}

// topicProblems returns at most one problem of each kind, for all of a topic's partitions.
func topicProblems(t *metastore.Topic, partitions map[storage.GroupID]*Partition, isNew map[storage.GroupID]bool) (all []problem.Problem) {
	affected := map[*problem.Kind][]uint32{}
	fault := ""
	waits := false // a copy has no vote
	missing := map[string]bool{}
	stopping := map[string]bool{}
	dead := map[string]bool{} // of offline partitions
	for _, place := range t.Partitions {
		p := partitions[place.Group]
		opening := isNew[place.Group] && p.nodesUp && len(p.Faults) == 0
		if k := partitionKinds[p.State]; k != nil && !opening {
			affected[k] = append(affected[k], place.Index)
		}

		for _, name := range p.missing {
			missing[name] = true
		}

		if p.State == Offline {
			for _, name := range p.dead {
				dead[name] = true
			}
		}

		for _, name := range p.stopping {
			stopping[name] = true
		}
		if len(p.stopping) > 0 {
			affected[problem.PartitionsEndangered] = append(affected[problem.PartitionsEndangered], place.Index)
		}

		if len(p.Faults) > 0 { // in any state, for a failed replica is also a missing one
			affected[problem.PartitionsImpaired] = append(affected[problem.PartitionsImpaired], place.Index)
			fault = " " + p.Faults[0]
		}
		waits = waits || (place.Target != nil && place.Target.Waits)
		if place.Target != nil && place.Target.Stuck {
			affected[problem.MoveStuck] = append(affected[problem.MoveStuck], place.Index)
		}
		if p.Known() && p.Report.GroupsCrowded {
			affected[problem.GroupsCrowded] = append(affected[problem.GroupsCrowded], place.Index)
		}
		if p.Known() && p.Report.Crowded() {
			affected[problem.MessageIDsCrowded] = append(affected[problem.MessageIDsCrowded], place.Index)
		}
	}

	for k, indexes := range affected {
		detail := fmt.Sprintf("%d of %d partitions, from partition %d.", len(indexes), len(t.Partitions), indexes[0])
		if k == problem.PartitionsImpaired {
			detail += fault
		}
		if k == problem.PartitionsEndangered {
			detail += " They depend on " + strings.Join(slices.Sorted(maps.Keys(stopping)), ", ") + "."
		}

		// No other problem names a node that answers the survey, but whose batched raft messages are lost.
		if k == problem.PartitionsUnderReplicated && len(missing) > 0 {
			detail += " No response from the replicas on " + strings.Join(slices.Sorted(maps.Keys(missing)), ", ") + "."
		}

		if k == problem.PartitionsUnderReplicated && waits {
			detail += " A second node has a copy, but writes do not wait for it until the metadata has a second voter."
		}

		if k == problem.PartitionsOffline && t.IsSystem() {
			k = problem.SystemTopicOffline
		}
		if k == problem.PartitionsOffline {
			for _, name := range slices.Sorted(maps.Keys(dead)) {
				detail += " If you delete the topic because " + name + " is lost, then run `stele decommission -name " + name + " -force`."
			}
		}
		all = append(all, k.Of(problem.Subject{Topic: t.Name}, detail))
	}
	return all
}
