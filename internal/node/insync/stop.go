package insync

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// An Outage is what would lack a caught-up majority without a node.
type Outage struct {
	Metadata   bool
	Partitions []Partition
}

// None reports whether everything would keep its majority.
func (o Outage) None() bool { return !o.Metadata && len(o.Partitions) == 0 }

// reportTimeout is how long a node may take to report before it counts as down.
const reportTimeout = 1500 * time.Millisecond

// PlanStop returns the outage that stopping a node would cause. It asks all members for
// their reports, and again for up to within while there would be one: a follower under
// continuous writes always trails its leader, and counts as caught up if it reaches in
// that time what the leader had at first. The error is that of ctx.
func PlanStop(ctx context.Context, v View, stop raftlog.NodeID, source status.Source, within time.Duration) (Outage, error) {
	first := gather(ctx, v, stop, source)
	outage := outageOf(v, stop, first, first)
	for _, wait := range []time.Duration{within / 16, within * 3 / 16, within * 3 / 4} {
		if outage.None() || clock.Sleep(ctx, wait, nil) != nil {
			break
		}
		outage = outageOf(v, stop, first, gather(ctx, v, stop, source))
	}
	return outage, ctx.Err()
}

// A sample is what the members reported at one time.
type sample struct {
	ready   map[raftlog.NodeID]bool
	active  map[replica]bool // it leads or follows a leader
	leaders map[raftlog.GroupID]leader
	reports map[raftlog.NodeID]status.Report // of all that responded
	members map[raftlog.NodeID]metastore.Liveness
}

func (s sample) responded(node raftlog.NodeID) bool {
	_, ok := s.reports[node]
	return ok
}

// state says how far a group can count on its copy on a node. It goes by the responses alone, because
// the dead marks of a cluster without a quorum are out of date.
func (s sample) state(node raftlog.NodeID, caughtUp bool) standing.State {
	r, responded := s.reports[node]
	return standing.Copy{
		Member:   s.members[node],
		Down:     !responded,
		Stopping: r.Stopping || r.Stop == status.Leaving,
		Behind:   !caughtUp,
	}.State()
}

// votes reports whether the metadata can count on a node's vote while another restarts.
func (s sample) votes(node raftlog.NodeID) bool { return s.state(node, s.ready[node]).Serves() }

// voters returns the voters of a partition: one list, or two in a joint configuration.
func (s sample) voters(p Partition) [][]raftlog.NodeID {
	if configs := s.leaders[p.Group].Voters; configs != nil {
		return configs
	}
	return [][]raftlog.NodeID{nodesOf(p.Replicas)}
}

type replica struct {
	group raftlog.GroupID
	node  raftlog.NodeID
}

type leader struct {
	node raftlog.NodeID
	status.Leader
}

func gather(ctx context.Context, v View, stop raftlog.NodeID, source status.Source) sample {
	ctx, cancel := clock.CancelAfter(ctx, reportTimeout)
	defer cancel()
	reports := map[raftlog.NodeID]status.Report{}
	var mu sync.Mutex
	var calls sync.WaitGroup
	for _, m := range v.Members {
		calls.Go(func() {
			if r, err := source.Ask(ctx, m.Node); err == nil {
				mu.Lock()
				defer mu.Unlock()
				reports[m.Node] = r
			}
		})
	}
	calls.Wait()

	s := sampleOf(v, reports)
	for _, node := range cutOff(v, stop, reports) {
		s.ready[node] = false
	}
	return s
}

// cutOff returns the nodes that have a broken link and no relay other than stop. A fourth
// node is assumed to be able to take over.
func cutOff(v View, stop raftlog.NodeID, reports map[raftlog.NodeID]status.Report) (nodes []raftlog.NodeID) {
	i := slices.IndexFunc(v.Members, func(m metastore.Member) bool { return m.Node == stop })
	for node, r := range reports {
		if i >= 0 && len(reports) <= 3 && slices.Contains(r.Relays, v.Members[i].Name) {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

func sampleOf(v View, reports map[raftlog.NodeID]status.Report) sample {
	s := sample{
		ready:   map[raftlog.NodeID]bool{},
		active:  map[replica]bool{},
		leaders: map[raftlog.GroupID]leader{},
		reports: reports,
		members: map[raftlog.NodeID]metastore.Liveness{},
	}
	for _, m := range v.Members {
		s.members[m.Node] = m.Liveness
	}

	for node, r := range reports {
		s.ready[node] = r.Readiness == "ready"
		for _, g := range r.Following {
			s.active[replica{g, node}] = true
		}
		for _, l := range r.Leaders {
			s.active[replica{l.Group, node}] = true
			if l.Term > s.leaders[l.Group].Term {
				s.leaders[l.Group] = leader{node, l}
			}
		}
	}
	return s
}

// metadataVoters returns the current and the outgoing voters of the metadata group.
func (v View) metadataVoters() (configs [][]raftlog.NodeID) {
	for _, voters := range [][]raftlog.ReplicaID{v.Conf.Voters, v.Conf.VotersOutgoing} {
		nodes := make([]raftlog.NodeID, len(voters)) // 0 for a voter that is no member
		for _, m := range v.Members {
			if i := slices.Index(voters, m.Replica); i >= 0 {
				nodes[i] = m.Node
			}
		}
		configs = append(configs, nodes)
	}
	return configs
}

// outageOf decides from an earlier and a later sample, which may be the same.
func outageOf(v View, stop raftlog.NodeID, first, last sample) (o Outage) {
	o.Metadata = slices.ContainsFunc(v.metadataVoters(), func(voters []raftlog.NodeID) bool { return needs(voters, stop, last.votes) })
	for p := range v.partitions {
		inSync := serves(p, first, last)
		if slices.ContainsFunc(last.voters(p), func(voters []raftlog.NodeID) bool { return needs(voters, stop, inSync) }) {
			o.Partitions = append(o.Partitions, p)
		}
	}
	return o
}

// serves returns a function that reports whether p can count on a node's replica while another restarts.
func serves(p Partition, first, last sample) func(raftlog.NodeID) bool {
	return func(n raftlog.NodeID) bool { return last.state(n, caughtUp(replica{p.Group, n}, first, last)).Serves() }
}

func nodesOf(replicas []metastore.Assignment) (nodes []raftlog.NodeID) {
	for _, a := range replicas {
		nodes = append(nodes, a.Node)
	}
	return nodes
}

// needs reports whether stop is a voter, and the others that are in sync are no majority.
func needs(voters []raftlog.NodeID, stop raftlog.NodeID, inSync func(raftlog.NodeID) bool) bool {
	return slices.Contains(voters, stop) && !standing.Majority(voters, func(n raftlog.NodeID) bool { return n != stop && inSync(n) })
}

func caughtUp(r replica, first, last sample) bool {
	before := first.leaders[r.group]
	now := last.leaders[r.group]
	switch {
	case !last.ready[r.node] || !last.active[r] || now.node == 0 || slices.Contains(now.Silent, r.node):
		return false
	case now.hasAll(r.node) || before.hasAll(r.node):
		return true
	}
	match, known := now.Behind[r.node]
	return known && before.Behind != nil && match >= before.Last
}

// smallLag is the lag, in entries, up to which all followers of a leader that does not
// report Behind count as caught up.
const smallLag = 64

// hasAll reports whether node had the leader's whole log.
func (l leader) hasAll(node raftlog.NodeID) bool {
	_, behind := l.Behind[node]
	return l.node != 0 && (node == l.node || (!behind && (l.Behind != nil || l.Lag <= smallLag)))
}
