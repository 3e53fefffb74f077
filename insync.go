package stele

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/node/insync"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/internal/status"
	"github.com/stelelog/stele/raftlog"
)

// WaitInSync waits until the node contributes to every majority that counts on it, so
// that a rolling restart may stop the next node. [Node.WaitReady] returns much earlier.
// A node is in sync when it
//
//   - is ready,
//   - has its vote on the metadata, unless it is an observer or a standby, and no other vote is due to move,
//   - has taken over the replicas of its predecessor, if it started on an empty disk,
//   - has seen the replicas of silent disposable members rebuilt, as far as there is room for them,
//   - has caught up in each of its replicas to within two election timeouts, and
//   - has loaded its key-value stores, leases and schedules. The host's own state machines are not awaited.
//
// With Config.Disposable, a new node is in sync only when any one machine may be killed. Every copy in
// the cluster must then have caught up on a member that is not stopping, and be spread over zones and
// fixed members as far as is possible. That must hold twice, ten seconds apart and after the first
// call. It can take as long as copying a node's data, and has no end while no disk has room. After a
// restart with its directory, the node waits only for the moves that are possible.
//
// Partitions whose majority is on dead nodes are ignored. Once in sync, a node stays so
// until it closes, is removed or fails; [Node.PlanStop] judges the present instead. The
// first call starts a check in the background, which wakes each local partition once.
//
// Errors are those of WaitReady. If ctx ends, the error says what is missing.
func (n *Node) WaitInSync(ctx context.Context) error {
	if err := checkContext(ctx, "Node.WaitInSync"); err != nil {
		return err
	}
	if n.client != nil { // it has no replicas
		return n.WaitReady(ctx)
	}

	check := n.inSync()
	check.Ask()
	for {
		r, on := n.readiness()
		switch err := n.failure(); {
		case r.Code == Closed:
			return raftlog.Retry(ErrClosed)
		case err != nil:
			return err
		case notify.Closed(check.Done()):
			return nil
		case ctx.Err() != nil:
			return raftlog.Retry(fmt.Errorf("%w: not in sync: %s: %w", ErrNotReady, check.Missing(), ctx.Err()))
		}

		select {
		case <-check.Done():
		case <-on.own:
		case <-on.leader: // also signals a failure
		case <-ctx.Done():
		}
	}
}

// InSyncHandler returns a handler for an orchestrator's startup probe. It responds at
// once: with 200 if [Node.WaitInSync] would return nil, and with 503 otherwise. The body
// is {"code": "in-sync" or "not-in-sync", "reason": ...}. Calling InSyncHandler starts
// the background check. A disposable node passes ten seconds after the first request at the earliest.
func (n *Node) InSyncHandler() http.Handler {
	if n.client != nil {
		return n.ReadyHandler()
	}
	check := n.inSync()
	return probeHandler(func() (ok bool, code, reason string) {
		check.Ask()
		reason = check.Missing()
		if n.isClosed() || n.failure() != nil {
			reason = n.Readiness().String()
		}
		if reason != "" {
			return false, "not-in-sync", reason
		}
		return true, "in-sync", ""
	})
}

// startInSyncCheck is called once, through n.inSync.
func (n *Node) startInSyncCheck() *insync.Check {
	check := insync.NewCheck(insync.Config{
		Within:   n.catchUpTime(),
		Clock:    n.clock,
		Rebuilds: !n.cfg.NoRebalance && n.cfg.RebuildAfter >= 0,
		Source:   n.statusSource,
		Problems: n.problems,
		Machines: func() []status.Machine { return n.brief().Machines },

		Disposable: n.cfg.Disposable,
		Zone:       n.cfg.Zone,
		Record:     insync.Record{FS: n.cfg.FS, Dir: n.metaDir()},

		View: func(ctx context.Context) (NodeID, insync.View, error) {
			r := n.Readiness()
			p := n.parts.Load()
			if !r.Ready() {
				return 0, insync.View{}, errors.New(r.String())
			}
			err := p.meta.Barrier(ctx)
			return n.store.Identity().Node, p.view(), err
		},
		ReadIndex: func(ctx context.Context, topic raftlog.Incarnation, partition uint32) error {
			return n.parts.Load().topics.Internals().ReadIndex(ctx, topic, partition)
		},
	})

	// Shutdown sets closed under the lock before it waits for n.running, so it cannot miss this goroutine.
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.mu.closed {
		n.running.Go(func() { check.Run(n.ctx) })
	}
	return check
}

// catchUpTime is how far a replica that is in sync may trail its leader.
func (n *Node) catchUpTime() time.Duration {
	return 2 * time.Duration(n.cfg.ElectionTicks) * n.cfg.Tick
}

func (p *parts) view() insync.View {
	leader, _ := p.meta.Leader()
	return insync.View{
		Leader:  leader,
		Members: p.meta.Members(),
		Conf:    p.meta.GroupStatus().Conf,
		Topics:  p.meta.Topics(),
		Version: p.meta.ClusterVersion(),
	}
}

// A StopPlan describes what would lose its quorum of caught-up replicas if a node stopped now.
type StopPlan struct {
	Name string
	Node NodeID
	// Metadata reports whether the metadata group would lose its quorum.
	Metadata bool
	// Partitions lists the node's partitions that would lose their quorum, including the
	// internal ones of consumer groups and transactions. A partition with one or two replicas
	// always would.
	Partitions []TopicPartition
}

// Safe reports whether the node can stop without taking anything offline.
func (p StopPlan) Safe() bool { return !p.Metadata && len(p.Partitions) == 0 }

// String summarizes the plan in a sentence.
func (p StopPlan) String() string {
	var offline []string
	if p.Metadata {
		offline = append(offline, "the metadata")
	}
	if len(p.Partitions) > 0 {
		offline = append(offline, fmt.Sprintf("%d partition(s) (%s)", len(p.Partitions), formatPartitions(p.Partitions)))
	}

	if p.Safe() {
		return p.Name + " can stop"
	}
	return fmt.Sprintf("stopping %s would leave %s without a caught-up majority", p.Name, strings.Join(offline, " and "))
}

// PlanStop reports whether the named node, which may be this one, can stop now, and what it
// would take offline. It queries all members, and counts one that is stopping, is not ready or does
// not respond as down. Before it reports that stopping is unsafe, it gives replicas at least two
// election timeouts to catch up. PlanStop reserves nothing: callers must take turns to stop
// nodes, or use [Node.WaitToStop].
//
// The error is a *NoMemberError, or has the outcome Retry, as when the metadata has no leader.
// Do not stop the node after an error.
func (n *Node) PlanStop(ctx context.Context, name string) (StopPlan, error) {
	p, m, err := n.findMember(ctx, "Node.PlanStop", name)
	if err != nil {
		return StopPlan{}, err
	}

	var outage insync.Outage
	err = n.whileOpen(ctx, p, func(ctx context.Context) (err error) {
		if outage, err = insync.PlanStop(ctx, p.view(), m.Node, n.statusSource(), n.catchUpTime()); err != nil {
			return raftlog.Retry(fmt.Errorf("stele: plan the stop of %s: %w", name, err))
		}
		return nil
	})
	if err != nil {
		return StopPlan{}, err
	}
	return stopPlan(m.Name, m.Node, outage), nil
}

func stopPlan(name string, node NodeID, outage insync.Outage) StopPlan {
	plan := StopPlan{Name: name, Node: node, Metadata: outage.Metadata}
	for _, at := range outage.Partitions {
		plan.Partitions = append(plan.Partitions, TopicPartition{Topic: at.Topic.Name, Partition: at.Index})
	}
	return plan
}

// WaitToStop waits until this node can stop without costing the metadata or a partition its
// caught-up majority. The node serves meanwhile. Call it on SIGTERM, before Close, if the
// orchestrator may stop one node while another is down. Nodes that wait at the same time take
// turns. Once it has returned nil the others no longer count on this node, so it must be closed.
//
// It does not wait for what waiting cannot save: a group with one or two voters, a group that
// has already lost its majority, or a cluster in which all running members wait to stop. It needs
// no quorum, and returns nil at once on a client and on a node that has not joined, has failed or
// is closed.
//
// It logs once a minute what a stop would take offline. If ctx ends first, the error says so too,
// and has the outcome Retry.
//
// With Config.Disposable, a member instead hands over what other members can take, and decommissions
// itself once three would stay, or as many as a topic has replicas. WaitToStop then returns nil only when the node
// has been removed and nothing depends on its disk. If ctx ends or the node fails first, the error
// says what is left and has the outcome Unknown: the hand-over goes on until the node is closed,
// and a restart with the same directory cancels it.
//
// A node that is made disposable, and stopped before it has delivered its earlier Accept backlog,
// leaves as if an operator had decommissioned it.
func (n *Node) WaitToStop(ctx context.Context) error {
	if err := checkContext(ctx, "Node.WaitToStop"); err != nil {
		return err
	}
	p := n.parts.Load()
	switch {
	case n.client != nil:
		return nil
	case n.cfg.Disposable && n.ids().Node != 0: // its disk can hold replicas before its components are open
		return n.handOver(ctx)
	case p == nil || n.ended() != nil:
		return nil
	}

	err := n.whileOpen(ctx, p, func(ctx context.Context) error {
		source := n.statusSource()
		why := "the other members have not been checked yet"
		warnAt := clock.System().Now().Add(2 * n.catchUpTime())
		err := n.turn.Wait(ctx, p.view, source, n.catchUpTime(), func(cost insync.Outage) {
			why = stopPlan(n.Name(), source.Node, cost).String()
			if now := clock.System().Now(); now.After(warnAt) {
				warnAt = now.Add(time.Minute)
				n.cfg.Logger.Warn("waiting to stop", zap.String("reason", why))
			}
		})
		if err != nil {
			return raftlog.Retry(fmt.Errorf("stele: %s: %w", why, err))
		}
		return nil
	})

	if n.ended() != nil {
		return nil // a node that has closed or failed meanwhile is part of no majority
	}
	return err
}
