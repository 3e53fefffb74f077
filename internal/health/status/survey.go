package status

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

const (
	// reportTimeout bounds the wait for another member's report.
	reportTimeout = 1500 * time.Millisecond
	// MaxLag is the number of entries by which an in-sync replica may trail its leader.
	MaxLag = 10_000
	// ready is the Readiness of a node that serves.
	ready = "ready"
)

// A Survey is a node's metadata and every member's report.
type Survey struct {
	Cluster, Self string
	Topics        []metastore.Topic
	Members       []Member
	Archive       *Archive // nil if there is none
	// New holds the partitions that were created moments ago.
	New map[storage.GroupID]bool
	// Problems are those that the nodes report and those that Diagnose finds.
	Problems []problem.Problem
}

// A Member is a member and its report.
type Member struct {
	metastore.Member
	Report
	Seat string // its role in the metadata group
	Err  error  // why there is no report
}

// Gather sets the Report or Err of each member, and asks all at once.
func (s Source) Gather(ctx context.Context, members []Member) {
	ctx, cancel := clock.CancelAfter(ctx, reportTimeout)
	defer cancel()
	var calls sync.WaitGroup
	for i := range members {
		m := &members[i]
		calls.Go(func() { m.Report, m.Err = s.Ask(ctx, m.Node) })
	}
	calls.Wait()
}

// A MemberState is the state of a member: one of these, or a readiness code other than "ready".
type MemberState string

// The states of members.
const (
	Ready       MemberState = ready
	Degraded    MemberState = "degraded"
	Unreachable MemberState = "unreachable"
	Dead        MemberState = "dead"
)

// Down reports whether the member did not respond.
func (s MemberState) Down() bool { return s == Unreachable || s == Dead }

// State returns the member's state, and what is known of its cause.
func (m *Member) State() (state MemberState, detail string) {
	state, detail = m.reportedState()
	if i := m.Liveness.Impairment; i != metastore.NotImpaired && state != Dead {
		if state == Ready {
			state = Degraded
		}
		detail = strings.TrimSpace(fmt.Sprintf("It gets no new replicas: %v. %s", i, detail))
	}
	return state, detail
}

func (m *Member) reportedState() (state MemberState, detail string) {
	switch {
	case m.Err != nil && m.Liveness.Dead:
		return Dead, "It is marked dead."
	case m.Err != nil:
		return Unreachable, m.Err.Error()
	case m.Readiness != ready:
		return MemberState(m.Readiness), m.Reason
	case m.Reason != "":
		return Degraded, m.Reason
	}
	for _, f := range m.Faults {
		if f.Group == raftlog.MetadataGroup {
			return Degraded, "metadata log: " + f.Text
		}
	}
	return Ready, ""
}

// A PartitionState is the state of a partition.
type PartitionState string

// The states of partitions.
const (
	InSync          PartitionState = "in sync"
	Lagging         PartitionState = "lagging"
	Impaired        PartitionState = "impaired"
	UnderReplicated PartitionState = "under-replicated"
	Unreported      PartitionState = "not reported"
	Offline         PartitionState = "offline"
	Lost            PartitionState = "lost"
)

// A Partition is what all reports together say of a partition.
type Partition struct {
	State  PartitionState
	Leader string  // the member's name
	Report *Leader // nil if no leader reported
	Down   []bool  // for each replica
	Faults []string

	missing  []string // the members whose replicas are down
	dead     []string // those of them that are marked dead, unless their names now mean other nodes
	stopping []string // the stopping members, if the majority depends on their disks
	followed bool     // some replica knows a leader
	nodesUp  bool     // the nodes of all replicas respond
}

// Known reports whether the partition's offsets are known.
func (p *Partition) Known() bool { return p.Report != nil && !p.Report.Starting }

// Partitions returns the partitions of all topics.
func (s *Survey) Partitions() map[storage.GroupID]*Partition {
	all := map[storage.GroupID]*Partition{}
	states := map[storage.NodeID]MemberState{}
	members := map[storage.NodeID]*Member{}
	at := func(g storage.GroupID) *Partition {
		if all[g] == nil {
			all[g] = new(Partition)
		}
		return all[g]
	}

	for i := range s.Members {
		m := &s.Members[i]
		states[m.Node], _ = m.State()
		members[m.Node] = m
		for j, l := range m.Leaders {
			// A deposed leader may still report the partition, so the highest term wins.
			if p := at(l.Group); p.Report == nil || p.Report.Term < l.Term {
				p.Leader = m.Name
				p.Report = &m.Leaders[j]
			}
		}
		for _, g := range m.Following {
			at(g).followed = true
		}
		for _, f := range m.Faults {
			p := at(f.Group)
			p.Faults = append(p.Faults, m.Name+": "+f.Text)
		}
	}

	for _, t := range s.Topics {
		for _, place := range t.Partitions {
			p := at(place.Group)
			p.assess(place.Replicas, int(t.Config.Replicas), states)
			p.nameAbsent(place.Replicas, members)
		}
	}
	return all
}

// nameAbsent records, after assess, the members on whose copies the partition cannot count.
func (p *Partition) nameAbsent(replicas []metastore.Assignment, members map[storage.NodeID]*Member) {
	states := make([]standing.State, len(replicas))
	for i, a := range replicas {
		m := members[a.Node]
		if m == nil {
			continue
		}

		states[i] = standing.Copy{Member: m.Liveness, Down: p.Down[i], Stopping: m.Stopping}.State()
		switch states[i] {
		case standing.Down:
			p.missing = append(p.missing, m.Name)
			if m.Liveness.Dead && !m.nameTaken(members) {
				p.dead = append(p.dead, m.Name)
			}
		case standing.Stopping:
			p.stopping = append(p.stopping, m.Name)
		}
	}

	if standing.Majority(states, standing.State.Serves) {
		p.stopping = nil
	}
}

// nameTaken reports whether a later node has m's name, so that commands take the name for that node.
func (m *Member) nameTaken(members map[storage.NodeID]*Member) bool {
	for _, o := range members {
		if o.Name == m.Name && (o.Node > m.Node || o.Node == 0) {
			return true
		}
	}
	return false
}

// assess sets the state of a partition and its replicas. The leader's view takes precedence, because it may
// reach nodes that the local node cannot.
func (p *Partition) assess(replicas []metastore.Assignment, want int, members map[storage.NodeID]MemberState) {
	live := 0
	p.nodesUp = len(replicas) > 0
	for _, a := range replicas {
		state, known := members[a.Node]
		down := !known || state.Down()
		p.nodesUp = p.nodesUp && !down
		if p.Report != nil {
			down = slices.Contains(p.Report.Silent, a.Node)
		}
		if !down {
			live++
		}
		p.Down = append(p.Down, down)
	}

	switch {
	case len(replicas) == 0:
		p.State = Lost
	case p.Report == nil && p.followed:
		p.State = Unreported
	case p.Report == nil || live <= len(replicas)/2:
		p.State = Offline
	case live < want:
		p.State = UnderReplicated
	case len(p.Faults) > 0:
		p.State = Impaired
	case p.Report.Lag > MaxLag:
		p.State = Lagging
	default:
		p.State = InSync
	}
}
