package membership

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// # Forced recovery
//
// A cluster that has permanently lost a majority of its metadata voters cannot make progress.
// Neither can a partition that has lost a majority of its replicas. To recover, an operator
// stops the surviving nodes, surveys each data directory, makes one plan from all surveys, and
// applies it to each directory. Those nodes then form the cluster in the next recovery epoch.
//
// The plan depends only on the surveys. Each group without a quorum is forced to continue from
// a single replica, and its other replicas are detached with their files kept.
// raftlog.ChooseSurvivor picks a replica that has every entry that any survivor knows to be
// committed. A partition that still has a quorum is unchanged: it can elect a leader, and only
// its own replicas can reach it.
//
// The metadata group is always forced, because the new epoch must be the first thing that it
// commits. It is planned first, because the chosen replica's metadata determines which
// partition replicas count: those that are assigned or being added by a move. A replica with
// corrupt metadata is never chosen or counted. Committed entries that only it has are lost;
// ForcedReplica.Gone reports how many.
//
// Entries that existed only on lost nodes are lost undetectably, even if they were
// acknowledged. A forced group keeps an acknowledged entry if a surveyed replica acknowledged
// it and, for the metadata group, is not corrupt. Omitting a readable directory from the plan
// can therefore lose records.

// RecoveryPlan describes a forced recovery. An operator reviews it and copies it to each
// machine as JSON.
type RecoveryPlan struct {
	Version   int             `json:"plan"` // format version: 1
	ID        ID              `json:"id"`   // random; identifies the recovery
	Cluster   string          `json:"cluster"`
	ClusterID ID              `json:"cluster_id"`
	From      uint64          `json:"from_epoch"`
	To        uint64          `json:"to_epoch"`
	Stamp     metastore.Stamp `json:"stamp"` // time of planning, in Unix milliseconds

	Nodes      []PlannedNode    `json:"nodes"`       // surviving nodes, sorted by ID
	LeftBehind []SurveyedMember `json:"left_behind"` // members that are permanently excluded
	Forced     []PlannedGroup   `json:"forced"`      // partitions that continue from a single replica
	Lost       []PlannedGroup   `json:"lost"`        // partitions with no surviving replica
	Kept       int              `json:"kept"`        // number of partitions that still have a quorum
}

// planVersion is the format version that this build writes.
const planVersion = 1

// PlannedNode is the part of a RecoveryPlan for one surviving node.
type PlannedNode struct {
	Node  raftlog.NodeID `json:"node"`
	Name  string         `json:"name"`
	Nonce ID             `json:"nonce"`
	Addr  string         `json:"addr"`
	// Replica is the node's metadata replica after the recovery. One node, for which GoesOn is
	// true, keeps its replica. The others get new replicas and copy the metadata from that
	// node.
	Replica raftlog.ReplicaID `json:"metadata_replica"`
	GoesOn  bool              `json:"goes_on"`
	// SegmentBytes is the segment size that the directory was created with.
	SegmentBytes int64 `json:"segment_bytes"`

	Forced   []ForcedReplica     `json:"forced"`    // replicas that become their group's only voter, including that of the metadata
	SetAside []raftlog.ReplicaID `json:"set_aside"` // replicas that are detached
}

// ForcedReplica is a replica that becomes its group's only voter.
type ForcedReplica struct {
	Group   raftlog.GroupID   `json:"group"`
	Replica raftlog.ReplicaID `json:"replica"`
	// Last and LastTerm identify the last entry of the surveyed log.
	Last     raftlog.Index `json:"last"`
	LastTerm raftlog.Term  `json:"last_term"`
	// Unsure is the number of trailing entries that no survivor knows to be committed.
	Unsure uint64 `json:"unsure"`
	// Gone is the number of committed entries after Last that are lost because only a survivor
	// with corrupt metadata has them. It is 0 for partitions.
	Gone uint64 `json:"gone,omitempty"`
	// Term is the raft term in which the replica continues.
	Term raftlog.Term `json:"term"`
}

// PlannedGroup is a partition that a recovery forces or declares lost.
type PlannedGroup struct {
	Topic     string            `json:"topic"`
	Partition uint32            `json:"partition"`
	Group     raftlog.GroupID   `json:"group"`
	Replica   raftlog.ReplicaID `json:"replica,omitempty"` // the surviving replica
	Node      raftlog.NodeID    `json:"node,omitempty"`    // the node that holds Replica
	// Before reports that the partition was already lost in an earlier recovery. It does not
	// justify another recovery.
	Before bool `json:"before,omitempty"`
}

// RecoveryRefusal is the machine-readable reason for a RecoveryError.
type RecoveryRefusal string

// Reasons for refusing a recovery.
const (
	RefusedMajority RecoveryRefusal = "majority-left"   // every group not lost earlier has a quorum; start the nodes instead
	RefusedMixed    RecoveryRefusal = "not-one-cluster" // the surveys differ in cluster, epoch or format, or one is a duplicate
	RefusedNothing  RecoveryRefusal = "nothing-left"    // no directory has usable metadata
	RefusedStranger RecoveryRefusal = "not-a-member"    // a surveyed node is not a member in the chosen metadata
	RefusedMismatch RecoveryRefusal = "other-directory" // the directory does not match its survey
	RefusedFenced   RecoveryRefusal = "fenced"          // the cluster has moved to a newer epoch; see Survey.Fenced
)

// RecoveryError reports that a forced recovery was refused and nothing was changed. It matches
// raftlog.ErrRefused.
type RecoveryError struct {
	Code   RecoveryRefusal
	Reason string
}

func (e *RecoveryError) Error() string { return "membership: forced recovery: " + e.Reason }

// Unwrap makes the error match raftlog.ErrRefused.
func (e *RecoveryError) Unwrap() error { return raftlog.ErrRefused }

func refused(code RecoveryRefusal, format string, args ...any) error {
	return &RecoveryError{code, fmt.Sprintf(format, args...)}
}

// PlanRecovery plans a forced recovery of the surveyed nodes. All other members are permanently
// excluded. id must be random, and at is the current time. The error is a *RecoveryError.
func PlanRecovery(surveys []Survey, id ID, at metastore.Stamp) (*RecoveryPlan, error) {
	surveys = slices.Clone(surveys)
	slices.SortFunc(surveys, func(a, b Survey) int { return cmp.Compare(a.Node, b.Node) })
	if err := checkSameCluster(surveys); err != nil {
		return nil, err
	}

	first := &surveys[0]
	p := &planner{
		surveys: surveys,
		RecoveryPlan: &RecoveryPlan{
			Version:    planVersion,
			ID:         id,
			Stamp:      at,
			Cluster:    first.Cluster,
			ClusterID:  first.ClusterID,
			From:       first.Epoch,
			To:         first.Epoch + 1,
			LeftBehind: []SurveyedMember{},
			Forced:     []PlannedGroup{},
			Lost:       []PlannedGroup{},
		},
	}

	// The metadata comes first, because it determines which partition replicas count.
	if err := p.metadata(); err != nil {
		return nil, err
	}
	for _, t := range p.meta.Topics {
		for i := range t.Partitions {
			p.partition(t.Name, uint32(i), &t.Partitions[i])
		}
	}
	slices.SortFunc(p.Forced, byGroup)
	slices.SortFunc(p.Lost, byGroup)

	newlyLost := slices.ContainsFunc(p.Lost, func(g PlannedGroup) bool { return !g.Before })
	if p.majority && len(p.Forced) == 0 && !newlyLost {
		return nil, p.notNeededError()
	}
	return p.RecoveryPlan, nil
}

// notNeededError returns the error for a plan in which every group with a surviving replica has
// a quorum.
func (p *planner) notNeededError() error {
	text := "nothing to recover: the surviving nodes have a majority of the metadata and of every partition"
	if p.From > 0 {
		text = fmt.Sprintf("nothing to recover: the surviving nodes are in recovery epoch %d already "+
			"and have a majority of the metadata and of every partition", p.From)
	}
	text += ": start them"
	if len(p.LeftBehind) > 0 {
		text += ", and decommission the lost ones"
	}

	const named = 5
	var lost []string
	for i, g := range p.Lost {
		if i == named {
			lost = append(lost, fmt.Sprintf("and %d more", len(p.Lost)-named))
			break
		}
		lost = append(lost, fmt.Sprintf("%s/%d", g.Topic, g.Partition))
	}
	if len(lost) > 0 {
		text += fmt.Sprintf(". An earlier recovery lost %s, which another recovery cannot restore: "+
			"copy the rest of the topic elsewhere, then delete it", strings.Join(lost, ", "))
	}
	return refused(RefusedMajority, "%s", text)
}

func byGroup(a, b PlannedGroup) int { return cmp.Compare(a.Group, b.Group) }

// checkSameCluster returns an error unless the surveys come from distinct nodes of one cluster
// and epoch.
func checkSameCluster(surveys []Survey) error {
	if len(surveys) == 0 {
		return refused(RefusedNothing, "no directory was surveyed")
	}

	first := &surveys[0]
	withPlan := &surveys[0]
	for i := range surveys {
		s := &surveys[i]
		if withPlan.Plan == (ID{}) {
			withPlan = s // the first survey that records the plan of its epoch
		}

		switch {
		case s.Version != surveyVersion:
			return refused(RefusedMixed, "the survey of %q has format version %d; this build supports %d", s.Name, s.Version, surveyVersion)
		case s.Node == 0 || s.ClusterID == ID{}:
			return refused(RefusedMixed, "%q is not part of a cluster: leave it out", s.Name)
		case s.ClusterID != first.ClusterID:
			return refused(RefusedMixed, "%q belongs to cluster %v, but %q to cluster %v", s.Name, s.ClusterID, first.Name, first.ClusterID)
		case s.Fenced != 0 && s.Awaits != ID{}:
			return refused(RefusedFenced, "%q has seen the cluster in recovery epoch %d, "+
				"whose plan %v includes this directory: apply that plan to it",
				s.Name, s.Fenced, s.Awaits)
		case s.Fenced != 0:
			return refused(RefusedFenced, "%q has seen the cluster continue in recovery epoch %d without it: "+
				"recovering its directory would create a second cluster with the same ID. "+
				"Start it with an empty directory (or, if that cluster is permanently lost too, set \"fenced\" to 0 in the survey)",
				s.Name, s.Fenced)
		case s.Epoch != first.Epoch:
			return refused(RefusedMixed, "%q is in recovery epoch %d, %q in %d: finish that recovery, or leave out the nodes in the older epoch",
				s.Name, s.Epoch, first.Name, first.Epoch)
		case s.Plan != withPlan.Plan && s.Plan != ID{}:
			return refused(RefusedMixed, "%q reached recovery epoch %d by plan %v, %q by plan %v: they are two clusters, and one must be abandoned",
				s.Name, s.Epoch, s.Plan, withPlan.Name, withPlan.Plan)
		case i > 0 && s.Node == surveys[i-1].Node:
			return refused(RefusedMixed, "node %d is surveyed twice (%q, %q): one of them is a copy", s.Node, surveys[i-1].Name, s.Name)
		}
	}
	return nil
}

// planner builds a RecoveryPlan.
type planner struct {
	*RecoveryPlan
	surveys  []Survey
	meta     *SurveyedMetadata // from the chosen metadata replica
	majority bool              // the metadata group still has a quorum
}

// logs returns the surveyed replicas of g that are not detached, and the survey index of each.
func (p *planner) logs(g raftlog.GroupID) (ends []raftlog.LogEnd, surveyOf []int) {
	for i := range p.surveys {
		for _, e := range p.surveys[i].Logs {
			if e.Group == g && !e.SetAside {
				ends = append(ends, e)
				surveyOf = append(surveyOf, i)
			}
		}
	}
	return ends, surveyOf
}

// metadata plans the metadata group and the member list.
func (p *planner) metadata() error {
	ends, surveyOf := p.logs(raftlog.MetadataGroup)
	left := map[raftlog.ReplicaID]bool{}
	usable := slices.Clone(ends)
	damaged := ""
	for i, e := range ends {
		if s := &p.surveys[surveyOf[i]]; s.Damaged { // corrupt metadata is never reopened
			usable[i].SetAside = true
			damaged = s.Name
			continue
		}
		left[e.Replica] = true
	}

	chosen := raftlog.ChooseSurvivor(usable)
	switch {
	case chosen < 0 && damaged != "":
		return refused(RefusedNothing, "the metadata of %q diverged from a majority of the voters, "+
			"and no other surveyed node has usable metadata: add the survey of one that does", damaged)
	case chosen < 0 || !p.surveys[surveyOf[chosen]].Metadata.Begun:
		return refused(RefusedNothing, "none of the %d nodes has usable metadata", len(p.surveys))
	}

	p.majority = ends[chosen].HasMajority(func(r raftlog.ReplicaID) bool { return left[r] })
	p.meta = &p.surveys[surveyOf[chosen]].Metadata
	if p.meta.Epoch != p.From {
		return refused(RefusedMixed, "the metadata is in recovery epoch %d, but the directory is in %d", p.meta.Epoch, p.From)
	}

	if err := p.members(surveyOf[chosen]); err != nil {
		return err
	}
	p.force(ends, surveyOf, chosen)
	return nil
}

// members plans one node for each survey, in the same order, and excludes all other members.
// source is the index of the survey whose metadata replica is kept.
func (p *planner) members(source int) error {
	var fresh uint64
	for i := range p.surveys {
		s := &p.surveys[i]
		m := slices.IndexFunc(p.meta.Members, func(m SurveyedMember) bool { return m.Node == s.Node && m.Nonce == s.Nonce })
		if m < 0 {
			return refused(RefusedStranger, "%q (node %d) is not a member in the surviving metadata of %q: "+
				"leave it out, and let it join with an empty directory",
				s.Name, s.Node, p.surveys[source].Name)
		}

		n := PlannedNode{
			Node:         s.Node,
			Name:         s.Name,
			Nonce:        s.Nonce,
			Addr:         p.meta.Members[m].Addr,
			Replica:      s.Replica,
			GoesOn:       i == source,
			SegmentBytes: s.SegmentBytes,
			Forced:       []ForcedReplica{},
			SetAside:     []raftlog.ReplicaID{},
		}
		if !n.GoesOn {
			fresh++
			n.Replica = raftlog.ReplicaID(metastore.RecoveryID(p.To, fresh))
		}
		p.Nodes = append(p.Nodes, n)
	}

	for _, m := range p.meta.Members {
		if !slices.ContainsFunc(p.Nodes, func(n PlannedNode) bool { return n.Node == m.Node }) {
			p.LeftBehind = append(p.LeftBehind, m)
		}
	}
	return nil
}

// force makes ends[chosen] its group's only voter and detaches the other replicas.
func (p *planner) force(ends []raftlog.LogEnd, surveyOf []int, chosen int) {
	var term raftlog.Term
	var known raftlog.Index
	for _, e := range ends {
		term = max(term, e.Term, e.LastTerm())
		known = max(known, e.Commit)
	}

	for i, e := range ends {
		n := &p.Nodes[surveyOf[i]]
		if i != chosen {
			n.SetAside = append(n.SetAside, e.Replica)
			continue
		}
		n.Forced = append(n.Forced, ForcedReplica{
			Group:    e.Group,
			Replica:  e.Replica,
			Last:     e.Last,
			LastTerm: e.LastTerm(),
			Unsure:   uint64(e.Last - min(e.Last, known)),
			Gone:     uint64(known - min(e.Last, known)),
			Term:     raftlog.RecoveryTerm(term),
		})
	}
}

// partition plans one partition.
func (p *planner) partition(topic string, index uint32, at *SurveyedPartition) {
	ends, surveyOf := p.logs(at.Group)
	places := map[raftlog.ReplicaID]raftlog.NodeID{}
	for _, r := range at.Replicas {
		places[r.Replica] = r.Node
	}

	// left holds the replicas that count toward a quorum: those that exist, and initial
	// replicas that were never opened and will be bootstrapped.
	left := map[raftlog.ReplicaID]bool{}
	var candidates []raftlog.LogEnd
	var from []int // index in ends
	for i, e := range ends {
		if node, ok := places[e.Replica]; ok && node == p.surveys[surveyOf[i]].Node && !e.Damaged {
			candidates = append(candidates, e)
			from = append(from, i)
			left[e.Replica] = true
		}
	}
	for r, node := range places {
		if slices.Contains(at.First, r) && p.unopened(node, r) {
			left[r] = true
		}
	}

	isLeft := func(r raftlog.ReplicaID) bool { return left[r] }
	group := PlannedGroup{Topic: topic, Partition: index, Group: at.Group}
	switch chosen := raftlog.ChooseSurvivor(candidates); {
	case chosen >= 0 && candidates[chosen].HasMajority(isLeft):
		p.Kept++
	case chosen >= 0:
		group.Replica = candidates[chosen].Replica
		group.Node = places[group.Replica]
		p.Forced = append(p.Forced, group)
		p.force(ends, surveyOf, from[chosen])
	case len(ends) == 0 && len(left) > len(places)/2 && len(places) > 0:
		p.Kept++ // it was never started and still can be
	default:
		group.Before = len(places) == 0 // only a recovery leaves a partition without replicas
		p.Lost = append(p.Lost, group)
		// Unassigned replicas are not detached here, because their files may lack entries that
		// are still in the journal. Their nodes flush them later, as for any replica that has
		// moved away.
	}
}

// unopened reports whether node survives and its journal has no record of replica r.
func (p *planner) unopened(node raftlog.NodeID, r raftlog.ReplicaID) bool {
	i := slices.IndexFunc(p.surveys, func(s Survey) bool { return s.Node == node })
	return i >= 0 && !slices.ContainsFunc(p.surveys[i].Logs, func(e raftlog.LogEnd) bool { return e.Replica == r })
}

// Of returns the part of the plan for the directory with the given nonce, or nil if the plan
// does not include it.
func (p *RecoveryPlan) Of(nonce raftlog.Nonce) *PlannedNode {
	i := slices.IndexFunc(p.Nodes, func(n PlannedNode) bool { return n.Nonce == ID(nonce) })
	if i < 0 {
		return nil
	}
	return &p.Nodes[i]
}

// Check returns a *RecoveryError if the plan has an unknown format version or is inconsistent,
// for example after a manual edit.
func (p *RecoveryPlan) Check() error {
	if p == nil {
		return refused(RefusedNothing, "the plan is nil: check the error from PlanRecovery")
	}

	goOn := 0
	for _, n := range p.Nodes {
		if n.GoesOn {
			goOn++
		}
	}
	switch {
	case p.Version != planVersion:
		return refused(RefusedMixed, "the plan has format version %d; this build supports %d", p.Version, planVersion)
	case p.To != p.From+1 || p.ID == ID{} || p.ClusterID == ID{} || goOn != 1:
		return refused(RefusedMixed, "the plan contradicts itself (from epoch %d to %d, %d nodes keep their metadata)", p.From, p.To, goOn)
	}

	_, err := p.Command()
	return err
}

// Command returns the metadata command that records the recovery. It becomes the last entry of
// the surviving metadata log.
func (p *RecoveryPlan) Command() ([]byte, error) {
	spec := metastore.RecoverySpec{Epoch: p.To, Plan: p.ID, Stamp: p.Stamp}
	for _, n := range p.Nodes {
		spec.Left = append(spec.Left, metastore.RecoveredMember{
			Node:    n.Node,
			Nonce:   raftlog.Nonce(n.Nonce),
			Replica: n.Replica,
		})
	}
	for _, g := range p.Forced {
		spec.Forced = append(spec.Forced, metastore.ForcedGroup{Group: g.Group, Replica: g.Replica})
	}
	for _, g := range p.Lost {
		spec.Lost = append(spec.Lost, g.Group)
	}
	return metastore.EncodeRecovery(spec)
}

// State returns the state that node n must persist after the recovery.
func (p *RecoveryPlan) State(before State, n *PlannedNode) State {
	before.Recovered = &Recovered{
		Plan: p.ID,
		Joined: Joined{
			ClusterID:    raftlog.ClusterID(p.ClusterID),
			Epoch:        p.To,
			Node:         n.Node,
			Replica:      n.Replica,
			SegmentBytes: n.SegmentBytes,
		},
	}

	for _, m := range p.Nodes {
		before.Recovered.Members = append(before.Recovered.Members, Reached{
			Node:    m.Node,
			Replica: m.Replica,
			Name:    m.Name,
			Addr:    m.Addr,
		})
	}
	return before
}

// Partitions returns the number of partitions that the plan covers.
func (p *RecoveryPlan) Partitions() int { return len(p.Forced) + len(p.Lost) + p.Kept }
