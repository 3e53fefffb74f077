package departure

import (
	"context"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// roomEvery is how often WatchRoom asks the metadata leader, and how long it waits for the response.
const roomEvery = 5 * time.Second

// NoRoom returns the obstacle of replicas that fit on no disk. space says how much to add.
func NoRoom(space string) membership.Block {
	return membership.Block{Code: membership.BlockReplicas, Reason: "no other disk has room: " + space}
}

// WatchRoom runs until ctx ends. While a member drains, it asks the metadata leader which copies have no
// room, because the metadata does not know the members' disks.
func (p *Planner) WatchRoom(ctx context.Context, meta *metastore.Store, source func() status.Source) {
	draining := func(m metastore.Member) bool { return m.Liveness.Draining() }

	for clock.Sleep(ctx, roomEvery, nil) == nil {
		leader, _ := meta.Leader()
		if leader == 0 || !slices.ContainsFunc(meta.Members(), draining) {
			p.outlook.Store(nil)
			continue
		}

		call, cancel := clock.CancelAfter(ctx, roomEvery)
		if report, err := source().Ask(call, leader); err == nil { // otherwise the last response holds
			p.outlook.Store(report.Outlook)
		}
		cancel()
	}
}

// LackOfRoom returns an obstacle if the metadata leader has found no room for a partition on a draining node.
func (p *Planner) LackOfRoom(meta *metastore.Store, node raftlog.NodeID) (membership.Block, bool) {
	outlook := p.outlook.Load()
	if outlook == nil || len(outlook.NoRoom) == 0 {
		return membership.Block{}, false
	}

	noRoom := map[raftlog.GroupID]bool{}
	for _, group := range outlook.NoRoom {
		noRoom[group] = true
	}

	onNode := func(a metastore.Assignment) bool { return a.Node == node }
	for _, t := range meta.Topics() {
		for _, part := range t.Partitions {
			if noRoom[part.Group] && part.Target == nil && slices.ContainsFunc(part.Replicas, onNode) {
				return NoRoom(outlook.Space), true
			}
		}
	}
	return membership.Block{}, false
}
