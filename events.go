package stele

import (
	"fmt"

	"github.com/stelelog/stele/internal/node/eventloop"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// Events holds the callbacks through which a node reports changes. Any of them may be nil.
//
// Callbacks run one at a time, in order. They may block and may call any method of the node.
// Meanwhile, the node coalesces changes: it reports only the difference between the latest
// state and the last reported one. A slow callback may therefore see only the last of three
// leaders, or miss a short-lived topic. Events that do not describe a state, such as notices,
// moves, corruption and quarantine, wait in a queue that keeps the newest 256. A metric counts
// skipped leaders and dropped events.
//
// A panic in a callback is logged with its stack and counted, and the node keeps running. No
// callback runs after Close or Abort has returned, except one that made that call itself. A
// callback must not wait for another goroutine that calls Close or Abort.
type Events struct {
	// ReadinessChanged is called when Readiness.Code changes, except to Closed.
	ReadinessChanged func(ReadinessChange)
	// LeaderChanged is called when a raft group with a replica on this node changes its leader
	// or term, or has no known leader.
	LeaderChanged func(LeaderChange)
	// ReplicaFailed is called when a local partition replica stops or cannot be opened. The
	// node retries it, and reports again if it fails with another error or after a recovery. A
	// failure to open is reported within about two seconds.
	ReplicaFailed func(ReplicaFailure)
	// MemberChanged is called when a member joins, is removed, or changes its role, address or
	// liveness in this node's metadata. It is not called for heartbeats, or for the members
	// known at Open.
	MemberChanged func(MemberChange)
	// MembershipNoticed is called on the metadata leader for its membership decisions. Most of
	// them, such as why a node was deferred or rejected, are not visible on other nodes.
	MembershipNoticed func(MembershipNotice)
	// MoveChanged is called on a partition's leader when a replica move progresses, finishes or
	// is canceled.
	MoveChanged func(MoveChange)
	// DamageChanged is called when corruption is found in a local partition or metadata log,
	// and when it has been repaired from another replica. In between, [Node.Status] shows it
	// and readers of the corrupt range use another replica. The local replica keeps voting and
	// acknowledging writes.
	DamageChanged func(DamageChange)
	// Reclaimed is called when the node has removed its files of a deleted topic or a moved
	// replica, after a majority of the metadata voters confirmed that they are obsolete.
	Reclaimed func(Reclaimed)
	// Quarantined is called when a local directory is moved to quarantine, or is found there at
	// Open. See [Node.Quarantine].
	Quarantined func(Quarantined)
	// ReclaimRefused is called when files that are no longer served cannot be removed, once for
	// each new reason. The reason [ConfirmDissent] means that the metadata of two nodes
	// disagree, so one copy is corrupt.
	ReclaimRefused func(ReclaimRefusal)
	// Restored is called when [Node.RestoreQuarantined] completes on this node.
	Restored func(Restored)
	// NodeFailed is called when the node stops serving until it is reopened. It gets the error
	// that WaitReady returns, such as an *EpochFencedError.
	//
	// A node whose metadata has failed hands over its partitions, but its replicas vote until Close. If
	// Pebble panicked or reported a fatal error, its goroutines and caches stay until the process exits.
	NodeFailed func(error)
	// TopicCreated is called when this node applies a topic's creation. It is not called for
	// the topics known at Open; see [Node.ListTopics]. The last calls before a crash may be
	// repeated after it.
	TopicCreated func(Topic)
	// TopicDeleted is called, with the topic's last known state, when this node applies the
	// completion of its deletion.
	TopicDeleted func(Topic)
	// TopicRetired is called when this node applies a soft deletion. TopicDeleted or
	// TopicUndeleted follows. Topic.Deletion gives the end of the grace period, which a
	// repeated deletion may extend without another call. A deletion that is undone before it
	// can be reported is skipped.
	TopicRetired func(Topic)
	// TopicUndeleted is called when this node applies an undeletion. If the topic has been
	// deleted again since, TopicRetired follows immediately, and the topic may never have been
	// writable in between.
	TopicUndeleted func(Topic)
	// PeerFenced is called when this node rejects a peer from before a forced recovery, at most
	// once a minute for each peer.
	PeerFenced func(FencedPeer)
	// MetadataSplit is called on the metadata leader after each comparison in which no majority
	// of the voters has the same metadata. An operator must find the corrupt copies. No node
	// stops, but no metadata snapshots are sent, so no node can join.
	MetadataSplit func(MetadataSplit)
}

// MetadataSplit is the argument of Events.MetadataSplit. Index is the log index at which the
// copies were compared, and Said describes each voter's result.
type MetadataSplit = metastore.StateSplit

// FencedPeer describes a node from an older recovery epoch; see Events.PeerFenced.
type FencedPeer struct {
	Name  string
	Addr  string
	Node  NodeID
	Epoch uint64 // its recovery epoch
	// Included reports that the recovery plan includes the node but has not been applied to its
	// directory, which must not be wiped; see EpochFencedError.Plan. Otherwise, as far as this
	// node knows, the peer was excluded and can rejoin only with an empty directory.
	Included bool
}

// ReadinessChange holds the previous and the new readiness; see Events.ReadinessChanged.
type ReadinessChange struct{ From, To Readiness }

// LeaderChange describes a raft group's new leader or term; see Events.LeaderChanged.
type LeaderChange struct {
	TopicPartition              // Topic is empty for the metadata group
	Term           storage.Term // the raft term
	Leader         NodeID       // 0 if no leader is known
}

// MemberChange describes a membership change. From.Node is zero for a join, and To.Node for a
// removal.
type MemberChange struct{ From, To Member }

// Kinds lists what changed, in lifecycle order. There may be several kinds, because events are
// coalesced.
func (c MemberChange) Kinds() (kinds []MemberChangeKind) {
	from := c.From
	to := c.To
	add := func(is bool, kind MemberChangeKind) {
		if is {
			kinds = append(kinds, kind)
		}
	}
	if to.Node == 0 {
		return []MemberChangeKind{MemberRemoved}
	}

	joined := from.Node == 0
	add(joined && to.Liveness.Replaces == 0, MemberJoined)
	add(joined && to.Liveness.Replaces != 0, MemberReplaced)

	add(to.Seat == SeatLearner && from.Seat == SeatNone, MemberStaged)
	add(to.Seat == SeatVoter && from.Seat != SeatVoter, MemberPromoted)
	add(to.Seat != SeatVoter && from.Seat == SeatVoter, MemberDemoted)
	add(!joined && to.Seat == SeatNone && from.Seat != SeatNone, MemberOut)

	add(!joined && to.Addr != from.Addr, MemberMoved)
	add(to.Liveness.Dead && !from.Liveness.Dead, MemberDead)
	add(!joined && from.Liveness.Dead && !to.Liveness.Dead, MemberAlive)

	was := from.Liveness.Departure
	is := to.Liveness.Departure
	add((is == Drains || is == DrainsForced) && was == Stays, MemberDraining)
	add(is >= Leaves && was < Leaves, MemberDrained)
	add(is == Stays && was != Stays, MemberStays)
	return kinds
}

// MemberChangeKind classifies a [MemberChange].
type MemberChangeKind string

// Kinds of membership changes.
const (
	MemberJoined   MemberChangeKind = "joined"
	MemberReplaced MemberChangeKind = "replaced" // joined to replace an earlier member of the same name
	MemberStaged   MemberChangeKind = "staged"   // became a learner of the metadata group
	MemberPromoted MemberChangeKind = "promoted" // became a voter
	MemberDemoted  MemberChangeKind = "demoted"  // is no longer a voter
	MemberOut      MemberChangeKind = "out"      // left the metadata group; its removal follows
	MemberMoved    MemberChangeKind = "moved"    // has a new address
	MemberDead     MemberChangeKind = "dead"
	MemberAlive    MemberChangeKind = "alive" // is no longer marked dead
	MemberDraining MemberChangeKind = "draining"
	MemberDrained  MemberChangeKind = "drained" // has no replicas left and is leaving
	MemberStays    MemberChangeKind = "stays"   // its decommission was canceled
	MemberRemoved  MemberChangeKind = "removed"
)

// MembershipNotice describes a decision of the metadata leader: its Kind, the Name and Node ID
// (or 0) of the node concerned, and a readable Reason.
type MembershipNotice = membership.Event

// NoticeKind classifies a [MembershipNotice].
type NoticeKind = membership.EventKind

// Kinds of membership notices.
const (
	NoticeAdmitted  NoticeKind = membership.EventAdmitted  // a node was admitted
	NoticeReplaced  NoticeKind = membership.EventReplaced  // a node was admitted to replace a member of the same name
	NoticeRefused   NoticeKind = membership.EventRefused   // a joining node was permanently rejected
	NoticeOlder     NoticeKind = membership.EventOlder     // a joining node's release is too old; once a minute
	NoticeDeferred  NoticeKind = membership.EventDeferred  // a learner's promotion is deferred for a new reason
	NoticePromoted  NoticeKind = membership.EventPromoted  // a learner became a voter
	NoticeDead      NoticeKind = membership.EventDead      // a member was marked dead
	NoticeSpared    NoticeKind = membership.EventSpared    // unresponsive voters were not marked dead, as too few would remain
	NoticeStep      NoticeKind = membership.EventStep      // a decommission reached the step named in Reason
	NoticeBlocked   NoticeKind = membership.EventBlocked   // a decommission needs an operator
	NoticeRemoved   NoticeKind = membership.EventRemoved   // a member was removed
	NoticeVersion   NoticeKind = membership.EventVersion   // the cluster version was raised
	NoticeStray     NoticeKind = membership.EventStray     // a voter of the metadata group has no member record
	NoticeForgotten NoticeKind = membership.EventForgotten // such a voter was removed
)

// DamageChange reports corruption in the local log of a Topic and Partition, or in the metadata
// log if Topic is empty. Entry is the first corrupt entry, and Repaired counts the bytes copied
// from another replica. Reason is nil once the repair is complete.
type DamageChange = topic.DamageChange

// MoveChange reports the Phase of a replica move of a Topic and Partition, From one node To
// another. Missing counts the entries that the new replica lacks, and Why describes the next
// step.
type MoveChange = topic.MoveProgress

// MovePhase is the phase of a replica move.
type MovePhase = topic.MovePhase

// Phases of a replica move.
const (
	MoveStarted   MovePhase = topic.MoveStarted   // the move was requested
	MoveFills     MovePhase = topic.MoveFills     // the new replica is copying the log
	MoveSwaps     MovePhase = topic.MoveSwaps     // the new replica is replacing the old one
	MoveFinished  MovePhase = topic.MoveFinished  // the move is complete
	MoveCancelled MovePhase = topic.MoveCancelled // the move is abandoned, and the new replica removed
)

// Reclaimed lists the Dirs, with their size in Bytes, that a node removed for a topic
// Incarnation. Replica is 0 if all local replicas were removed.
type Reclaimed = topic.Reclaimed

// ReclaimRefusal reports the Reason and Err for which a node keeps the files of a topic
// Incarnation or Replica that it no longer serves.
type ReclaimRefusal = topic.ReclaimRefusal

// ConfirmReason is why a quorum did not confirm that data is obsolete.
type ConfirmReason = metastore.ConfirmReason

// Reasons why data is not confirmed to be obsolete.
const (
	ConfirmUnread     ConfirmReason = metastore.ConfirmUnread     // the linearizable read of the metadata failed
	ConfirmNotSo      ConfirmReason = metastore.ConfirmNotSo      // the local metadata does not show it as obsolete
	ConfirmHeld       ConfirmReason = metastore.ConfirmHeld       // a forced recovery suspended garbage collection; see Node.EndHold
	ConfirmNoMajority ConfirmReason = metastore.ConfirmNoMajority // too few voters confirmed
	ConfirmDissent    ConfirmReason = metastore.ConfirmDissent    // a voter disagrees, so one copy of the metadata is corrupt
)

// ReplicaFailure describes a failed local replica; see Events.ReplicaFailed.
type ReplicaFailure struct {
	TopicPartition
	Err error
}

// String returns the partition and the error.
func (f ReplicaFailure) String() string { return fmt.Sprintf("%v: %v", f.TopicPartition, f.Err) }

// none reports whether no callback is set.
func (e *Events) none() bool {
	return e.ReadinessChanged == nil &&
		e.LeaderChanged == nil &&
		e.ReplicaFailed == nil &&
		e.MemberChanged == nil &&
		e.MembershipNoticed == nil &&
		e.MoveChanged == nil &&
		e.DamageChanged == nil &&
		e.Reclaimed == nil &&
		e.Quarantined == nil &&
		e.ReclaimRefused == nil &&
		e.Restored == nil &&
		e.NodeFailed == nil &&
		e.TopicCreated == nil &&
		e.TopicDeleted == nil &&
		e.TopicRetired == nil &&
		e.TopicUndeleted == nil &&
		e.PeerFenced == nil &&
		e.MetadataSplit == nil
}

// callbacks returns those that the event loop calls by itself, with this package's types as arguments.
func (e *Events) callbacks() eventloop.Callbacks {
	on := eventloop.Callbacks{
		NodeFailed:     e.NodeFailed,
		TopicCreated:   e.TopicCreated,
		TopicDeleted:   e.TopicDeleted,
		TopicRetired:   e.TopicRetired,
		TopicUndeleted: e.TopicUndeleted,
	}

	// A nil callback stays nil, which spares the loop the work for it.
	if f := e.ReadinessChanged; f != nil {
		public := func(r eventloop.Readiness) Readiness { return Readiness{ReadinessCode(r.Code), r.Reason} }
		on.ReadinessChanged = func(c eventloop.Change[eventloop.Readiness]) { f(ReadinessChange{public(c.From), public(c.To)}) }
	}
	if f := e.LeaderChanged; f != nil {
		on.LeaderChanged = func(c eventloop.LeaderChange) { f(LeaderChange(c)) }
	}
	if f := e.ReplicaFailed; f != nil {
		on.ReplicaFailed = func(c eventloop.ReplicaFailure) { f(ReplicaFailure(c)) }
	}
	if f := e.MemberChanged; f != nil {
		on.MemberChanged = func(c eventloop.Change[eventloop.Member]) { f(MemberChange{Member(c.From), Member(c.To)}) }
	}
	return on
}

func (n *Node) newEventLoop() *eventloop.Loop {
	return eventloop.New(n.ctx, eventloop.Config{
		On:       n.cfg.Events.callbacks(),
		Problems: n.problems,
		Logger:   n.log,
		Failure:  n.failure,
		Unlisted: unlisted,

		Readiness: func() (eventloop.Readiness, [3]<-chan struct{}) {
			r, on := n.readiness()
			current := eventloop.Readiness{Code: string(r.Code), Reason: r.Reason, Closed: r.Code == Closed}
			return current, [3]<-chan struct{}{on.own, on.leader, on.caughtUp}
		},
		Cluster: func() *eventloop.Cluster {
			p := n.parts.Load()
			if p == nil {
				return nil
			}
			return &eventloop.Cluster{
				Meta:    p.meta,
				Topics:  p.topics,
				Members: func() []eventloop.Member { return n.eventMembers(p) },
				Hosting: func() bool { return p.host != nil && p.failure() == nil },
			}
		},
	})
}

func (n *Node) eventMembers(p *parts) (members []eventloop.Member) {
	for _, m := range n.members(p) {
		members = append(members, eventloop.Member(m))
	}
	return members
}

// startEvents starts the event loop if any callback is set.
func (n *Node) startEvents() {
	if !n.cfg.Events.none() {
		n.events.Start()
	}
}
