package stele

import (
	"context"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/metastore"
)

// AddPartitions raises a topic's number of partitions to total. It returns when the
// change is durable on a quorum, the new partitions have leaders and the topic's queues
// cover them, for which partition 0 must be available. If the topic has that many
// already, it changes nothing, so it may be repeated after any error.
//
// Open producers use the new partitions as soon as their node learns of them. Existing
// records stay where they are, but most keys map to a different partition, so the
// records of a key are not ordered across the change. Attached children grow too.
//
// A smaller total, a child and a compacted topic give an *InvalidError. Other errors
// are [ErrTopicNotFound], [ErrTooFewNodes] and, below version 4, *ClusterVersionError.
func (n *Node) AddPartitions(ctx context.Context, name string, total uint32) (Topic, error) {
	return request(ctx, n, "Node.AddPartitions", func(p *parts) (Topic, error) { return p.topics.AddPartitions(ctx, name, total) })
}

// SetReplicas sets how many nodes hold each partition of a topic: 1 to the number of
// members, or 0 for the default, which follows the cluster up to three.
//
// It returns when the setting is durable on a quorum. Replicas are then added or
// removed in the background while the topic stays available; [Node.DescribeTopic]
// shows the progress. It may be repeated after any error.
//
// Errors are *InvalidError, [ErrTopicNotFound] and, below version 4,
// *ClusterVersionError.
//
// A replica is removed only once the remaining ones have a quorum.
//
// The default shrinks, down to Topic.MinReplicas, when a forced decommission or that of a node without
// a vote leaves fewer than three nodes. A dead node costs no replica. Neither does a decommission that
// waits for another node, although TopicConfig.Replicas already shows the lower count. A node that was
// never reached does not count towards the default.
//
// If the only spare node is dead or impaired, a single decommission that nothing else blocks goes
// ahead. A topic with the default then has two replicas until a node can take the third. A disposable
// node that stops always waits for its successor.
func (n *Node) SetReplicas(ctx context.Context, name string, replicas uint32) (Topic, error) {
	return request(ctx, n, "Node.SetReplicas", func(p *parts) (Topic, error) { return p.topics.SetReplicas(ctx, name, replicas) })
}

// announceZone keeps the node's zone in the metadata equal to Config.Zone.
func (n *Node) announceZone(meta *metastore.Store, self NodeID) {
	clock.Loop(n.ctx, n.clock, meta.CaughtUp(), func() clock.Wake {
		_, changed := meta.Watch()
		m, ok := meta.Member(self)
		if ok && m.Zone != n.cfg.Zone && meta.ClusterVersion() >= since.Resizing {
			if err := meta.SetZone(n.ctx, self, m.Nonce, n.cfg.Zone); err != nil {
				n.log.Debug("cannot record the zone; retrying", zap.Error(err))
				return clock.Wake{After: time.Second}
			}
		}
		return clock.Wake{On: changed}
	})
}

const (
	// placementWait is how long CreateTopic waits for a new cluster's version and zones.
	placementWait = 10 * time.Second
	// zoneWait is how long after its start a node expects members to announce zones.
	zoneWait = 5 * time.Second
)

// awaitPlacement delays the creation of a topic in a new cluster until the cluster has agreed
// on its version and knows its zones. A topic created earlier would ignore zones, and its
// default replica count would not rise as nodes join. The wait is optional, so it takes at most
// half of the caller's time, and is not repeated once it has timed out in full.
func (n *Node) awaitPlacement(ctx context.Context, p *parts, cfg TopicConfig) {
	matters := n.cfg.Zone != "" || (cfg.Replicas == 0 && len(p.meta.Members()) < 3)
	if !matters || n.client != nil || n.cfg.MaxVersion < since.Resizing || p.versionHeld.Load() {
		return
	}

	wait := placementWait
	if p.meta.ClusterVersion() > 1 { // some members may never have a zone
		if wait = min(zoneWait, zoneWait-n.clock.Now().Sub(p.opened)); wait <= 0 {
			return
		}
	}
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, deadline.Sub(clock.System().Now())/2)
	}
	bounded, cancel := clock.WithTimeout(ctx, n.clock, wait)
	defer cancel()

	p.steward.Wake()
	lacksZone := func(m metastore.Member) bool { return n.cfg.Zone != "" && m.Zone == "" }
	_, err := n.await(bounded, func(*parts) (<-chan struct{}, error) {
		_, changed := p.meta.Watch()
		version := p.meta.ClusterVersion()
		zonesPending := version >= since.Resizing && slices.ContainsFunc(p.meta.Members(), lacksZone)
		if version <= 1 || zonesPending {
			return changed, ErrNotReady
		}
		return nil, nil
	})

	if err != nil && ctx.Err() == nil && wait == placementWait {
		p.versionHeld.Store(true)
	}
}
