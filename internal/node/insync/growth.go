package insync

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// A topic that was created with the default replicas on one or two nodes gains replicas as nodes join.
// Until it has three, it depends on each node that has it, so a fixed member is not in sync while
// such a topic is due to be copied to it. A new disposable member has a stricter rule; see missingCopies.

const (
	// grownReplicas is the number of replicas at which such a topic stops growing.
	grownReplicas = 3
	// plannedAfter is how long the metadata leader may take to include a new member's disk in its plans.
	plannedAfter = 5 * time.Second
)

// dueCopies returns the partitions that are growing, and have no replica on self yet.
func dueCopies(v View, self raftlog.NodeID) (due []Partition) {
	// Other impairments pass, but these states keep replicas away until an operator acts.
	me := v.member(self).Liveness
	if me.Draining() || me.Impairment == metastore.DiskFull {
		return nil
	}

	for p := range v.partitions {
		wanted := int(p.Topic.Config.Replicas)
		if me.Impairment == metastore.NeverReached { // the topic does not count self yet
			wanted = grownReplicas
		}
		grows := p.Topic.MinReplicas != 0 && len(p.Replicas) < wanted
		lacks := !slices.Contains(nodesOf(p.Replicas), self) // the destination of a move is not listed yet

		// Only dead marks excuse a copy, because a source that is silent may be busy or restarting.
		if grows && lacks && !v.majorityDead(p.Partition) {
			due = append(due, p)
		}
	}
	return due
}

// onlyFollows reports whether self must catch up in p as a learner, but does not wait for its vote. An observer's vote
// depends on a further node. That of a node that has restarted may depend on another node's copy or release, and to
// wait for it would block a rollout.
func (c *Check) onlyFollows(v View, p Partition, self raftlog.NodeID) bool {
	if !p.Target.Adds() || p.Target.Add.Node != self {
		return false
	}

	// The second destination of a pair always waits for the votes of both.
	if p.Target.Second.Replica != 0 {
		return c.cfg.Restarted
	}

	mayTakeCopy := func(m metastore.Member) bool {
		_, holds := p.On(m.Node)
		return !holds && m.Liveness.TakesReplicas()
	}
	loneObserver := v.member(self).Liveness.Observer && !slices.ContainsFunc(v.Members, mayTakeCopy)
	return p.Target.Waits && (c.cfg.Restarted || loneObserver)
}

// followed returns the partitions for which onlyFollows holds, and whose replica is not marked dead.
func (c *Check) followed(v View, self raftlog.NodeID) (all []Partition) {
	for p := range v.partitions {
		if c.onlyFollows(v, p, self) && !v.majorityDead(p.Partition) {
			all = append(all, p)
		}
	}
	return all
}

// describeCopies says which copies a node waits for, or returns "" if there are none.
func describeCopies(due []Partition) string {
	if len(due) == 0 {
		return ""
	}

	stuck := func(p Partition) bool { return p.Target != nil && p.Target.Stuck }
	if i := slices.IndexFunc(due, stuck); i >= 0 {
		return fmt.Sprintf("%d partition(s) still have too few replicas, such as %v, whose move is stuck", len(due), due[i])
	}
	return fmt.Sprintf("%d partition(s) still have too few replicas, such as %v", len(due), due[0])
}

// missingGrowth describes the copies that self is due to get and has room for, or returns "".
// hasReplicas says whether self holds any replica.
func (c *Check) missingGrowth(ctx context.Context, v View, self raftlog.NodeID, hasReplicas bool) string {
	due := slices.DeleteFunc(dueCopies(v, self), func(p Partition) bool { return c.onlyFollows(v, p, self) })
	if len(due) == 0 {
		return ""
	}

	// The leader's plans leave out a member that takes no replicas, so they say nothing of its room.
	if !v.member(self).Liveness.TakesReplicas() {
		c.openSince = time.Time{}
		return describeCopies(due)
	}
	if c.openSince.IsZero() {
		c.openSince = time.Now()
	}

	// The last plan may be older than a member that has no replica yet. A running copy is awaited
	// in any case, which saves the request for the leader's report.
	planned := hasReplicas || time.Since(c.openSince) >= plannedAfter
	runs := func(p Partition) bool {
		if p.Target != nil && p.Target.Waits { // self gets its vote even if a third copy fits nowhere
			return p.Target.Add.Node == self && len(v.Conf.Voters) > 1
		}
		return p.Target != nil && !p.Target.Stuck
	}
	if planned && !slices.ContainsFunc(due, runs) {
		noRoom := c.noRoom(ctx, v.Leader)
		due = slices.DeleteFunc(due, func(p Partition) bool { return noRoom[p.Group] })
	}
	return describeCopies(due)
}

// noRoom asks the metadata leader which partitions need a copy that fits on no disk. The set is empty
// if the leader cannot tell, and the next attempt then asks again.
func (c *Check) noRoom(ctx context.Context, leader raftlog.NodeID) map[raftlog.GroupID]bool {
	ctx, cancel := clock.CancelAfter(ctx, reportTimeout)
	defer cancel()

	report, err := c.cfg.Source().Ask(ctx, leader)
	if err != nil || report.Outlook == nil {
		return nil
	}
	return groupSet(report.Outlook.NoRoom)
}

func groupSet(groups []raftlog.GroupID) map[raftlog.GroupID]bool {
	set := map[raftlog.GroupID]bool{}
	for _, group := range groups {
		set[group] = true
	}
	return set
}
