package api

import (
	"fmt"
	"time"

	"github.com/stelelog/stele"
)

// ClusterAnswer is the cluster as it travels.
type ClusterAnswer struct {
	ClusterID string       `json:"cluster_id"`
	Version   uint64       `json:"version"`          // what all members agreed to apply
	Leader    string       `json:"leader,omitempty"` // of the metadata; empty: none in view
	Members   []MemberInfo `json:"members"`
	Moves     []MoveInfo   `json:"moves"`
	Strays    []uint64     `json:"strays,omitempty"` // replicas in the metadata's group that belong to no member
	// Local names the node that responded from its local metadata, which may be stale.
	Local string `json:"local,omitempty"`
	// Recoveries are those that were forced, by epoch.
	Recoveries []RecoveryInfo `json:"recoveries,omitempty"`
}

// BlockInfo is something that keeps a node from leaving.
type BlockInfo struct {
	Code   string `json:"code"`
	Reason string `json:"reason"`
}

// MemberInfo is a member of the cluster.
type MemberInfo struct {
	Name      string    `json:"name"`
	ID        uint64    `json:"id"`
	Seat      string    `json:"seat"` // voter, learner or none, in the metadata's raft group
	Observer  bool      `json:"observer,omitempty"`
	State     string    `json:"state"` // see stateOf
	Heard     time.Time `json:"heard"` // last contact, by the clock of the metadata leader at that time
	Addr      string    `json:"addr"`
	Zone      string    `json:"zone,omitempty"`
	Replicas  int       `json:"replicas"`  // of partitions
	MovesIn   int       `json:"moves_in"`  // replicas that it is getting
	MovesOut  int       `json:"moves_out"` // replicas that are to go when others have them
	Departure string    `json:"departure,omitempty"`
	// Next is what is to be done next for a node that leaves, as far as the node that
	// answers knows, and what it waits for.
	Next string `json:"next,omitempty"`
	// Blocked is what a node that leaves waits for, if that does not come by itself.
	Blocked []BlockInfo `json:"blocked,omitempty"`
}

// MoveInfo is a replica on its way.
type MoveInfo struct {
	Topic     string `json:"topic"`
	Partition uint32 `json:"partition"`
	To        string `json:"to"`
	From      string `json:"from,omitempty"` // empty: none goes in exchange
}

// DepartureAnswer is where a decommission stands.
type DepartureAnswer struct {
	Name      string `json:"name"`
	ID        uint64 `json:"id"`
	Departure string `json:"departure"`
	Replicas  uint64 `json:"replicas"` // of partitions, that are still to be moved off
	Done      bool   `json:"done"`     // it is no member any more
	// Next is what is to be done next, as far as the node that answers knows, and what
	// it waits for.
	Next string `json:"next,omitempty"`
	// Blocked is what it waits for and what does not come by itself.
	Blocked []BlockInfo `json:"blocked,omitempty"`
}

// PlanAnswer is what a decommission would do.
type PlanAnswer struct {
	Name    string      `json:"name"`
	ID      uint64      `json:"id"`
	Steps   []string    `json:"steps"`
	Moves   []MoveInfo  `json:"moves"`
	Blocked []BlockInfo `json:"blocked"`
}

// StopAnswer says what would lack a caught-up majority if a node stopped now.
type StopAnswer struct {
	Safe       bool     `json:"safe"`
	Reason     string   `json:"reason"`
	Metadata   bool     `json:"metadata"`
	Partitions []string `json:"partitions"`
}

func BlocksOf(blocked []stele.Block) (all []BlockInfo) {
	for _, b := range blocked {
		all = append(all, BlockInfo{b.Code.String(), b.Reason})
	}
	return all
}

// seatOf is a seat in one word.
func seatOf(s stele.Seat) string {
	switch s {
	case stele.SeatVoter:
		return "voter"
	case stele.SeatLearner:
		return "learner"
	}
	return "none"
}

// stateOf says how a member is: alive or dead, how far it is on its way out, and
// which new incarnation takes its place, if one does.
func stateOf(l stele.Liveness, successor stele.NodeID) string {
	switch {
	case successor != 0:
		return fmt.Sprintf("%s, replaced by %d", stateOf(l, 0), successor)
	case l.Dead && l.Draining():
		return "dead, " + l.Departure.String()
	case l.Dead:
		return "dead"
	case l.Draining():
		return l.Departure.String()
	}
	return "alive"
}

// DescribeMembers puts together who is a member and what each holds.
func DescribeMembers(c stele.Cluster, topics []stele.Topic, leaving []stele.Progress) ClusterAnswer {
	a := ClusterAnswer{
		ClusterID:  c.ID.String(),
		Version:    c.Version,
		Members:    []MemberInfo{},
		Moves:      []MoveInfo{},
		Recoveries: RecoveriesOf(c.Recoveries),
	}
	for _, r := range c.Strays {
		a.Strays = append(a.Strays, uint64(r))
	}

	at := map[stele.NodeID]int{}
	successor := map[stele.NodeID]stele.NodeID{}
	for _, m := range c.Members {
		successor[m.Liveness.Replaces] = m.Node
	}
	for i, m := range c.Members {
		at[m.Node] = i
		info := MemberInfo{
			Name:     m.Name,
			ID:       uint64(m.Node),
			Seat:     seatOf(m.Seat),
			Observer: m.Liveness.Observer,
			State:    stateOf(m.Liveness, successor[m.Node]),
			Heard:    m.Liveness.Stamp.Time(),
			Addr:     m.Addr,
			Zone:     m.Zone,
		}
		if m.Liveness.Draining() {
			info.Departure = m.Liveness.Departure.String()
		}
		a.Members = append(a.Members, info)
	}

	if i, ok := at[c.Leader]; ok {
		a.Leader = c.Members[i].Name
	}
	for _, l := range leaving {
		if i, ok := at[l.Node]; ok {
			a.Members[i].Next = l.Next()
			a.Members[i].Blocked = BlocksOf(l.Blocked)
		}
	}

	a.addPlacement(topics, at, NamesOfMembers(c.Members))
	return a
}

// addPlacement counts each member's replicas and lists the moves in progress. at maps a node to its index in a.Members.
func (a *ClusterAnswer) addPlacement(topics []stele.Topic, at map[stele.NodeID]int, names map[stele.NodeID]string) {
	of := func(id stele.NodeID, f func(*MemberInfo)) {
		if i, ok := at[id]; ok {
			f(&a.Members[i])
		}
	}

	for _, t := range topics {
		for _, p := range t.Partitions {
			for _, r := range p.Replicas {
				of(r.Node, func(m *MemberInfo) { m.Replicas++ })
			}
			if p.Target == nil || p.Target.Waits {
				continue
			}

			move := MoveInfo{Topic: t.Name, Partition: p.Index, To: names[p.Target.Add.Node]}
			of(p.Target.Add.Node, func(m *MemberInfo) { m.MovesIn++ })
			for _, r := range p.Replicas {
				if r.Replica == p.Target.Remove {
					move.From = names[r.Node]
					of(r.Node, func(m *MemberInfo) { m.MovesOut++ })
				}
			}
			a.Moves = append(a.Moves, move)

			if second := p.Target.Second.Node; second != 0 {
				of(second, func(m *MemberInfo) { m.MovesIn++ })
				a.Moves = append(a.Moves, MoveInfo{Topic: t.Name, Partition: p.Index, To: names[second]})
			}
		}
	}
}

// NamesOfMembers are the members' names; of several incarnations of a name each has its
// id behind it.
func NamesOfMembers(members []stele.Member) map[stele.NodeID]string {
	countByName := map[string]int{}
	names := map[stele.NodeID]string{}
	for _, m := range members {
		countByName[m.Name]++
	}
	for _, m := range members {
		names[m.Node] = m.Name
		if countByName[m.Name] > 1 {
			names[m.Node] = fmt.Sprintf("%s (%d)", m.Name, m.Node)
		}
	}
	return names
}

// BootstrapAnswer is the result of a bootstrap. Created is false if the cluster already existed.
type BootstrapAnswer struct {
	Created bool `json:"created"`
}
