// Package membership manages the members of a cluster: bootstrap, joining, promotion to voter,
// failure detection and decommissioning.
//
// Use it to let a cluster that runs package metastore form, grow and shrink by itself. A program
// that embeds Stele manages members through the methods of stele.Node. It needs only [Seat],
// [Step], [Block] and [Event], and package stele has an alias for each.
//
// In this package, "group 1" is the raft group that replicates the metadata, and "the leader" is
// that group's leader. A voter is a member that has a vote in group 1. A learner receives the
// metadata but has no vote.
//
// # Usage
//
// The package needs a data directory (package storage), a raft host (raftlog), the metadata
// (metastore) and a network, such as package transport. You adapt the network to [Caller], which
// calls an address, and to [NodeCaller], which calls a node ID. On each node, at every start:
//
//  1. Load the [State] that the node last saved, with [DecodeState]. Create a [Genesis], which
//     bootstraps a cluster, and a [Joiner], which joins an existing one.
//  2. Start the network. Pass calls of [Method] to [Genesis.HandleCall]. Pass calls whose method
//     begins with "member." to [Steward.HandleCall], and respond with [Unconfigured] until the
//     Steward exists.
//  3. Call [Enter], which returns once the node is in a cluster. [State.Place] then gives the IDs
//     of the cluster, the node and its replica. With package transport, pass the first two to
//     SetIdentity, so that other nodes can tell who sent a frame.
//  4. Open the raft host and the metastore.Store with those IDs. If State.Adopted is set, its
//     members are the initial members of the metadata, with node and replica IDs that count from 1.
//     Otherwise the node has joined, and its metadata starts empty.
//  5. Create a [Steward], which makes the decisions while this node leads. Create a [Heartbeater]
//     and a [Promoter], which reach the leader through [ToLeader]. Call the Run methods of these
//     three and of the Joiner, each on its own goroutine.
//  6. To decommission a member, call [metastore.Store.SetDeparture] with [metastore.Drains] on any
//     node. The leader's Steward does the rest, but waits while fewer than three voters would remain
//     (Rules.MinVoters). [metastore.DrainsForced] overrides that limit.
//  7. To stop, cancel the context and wait for the Run methods. Then close the host, the network,
//     the metadata and the data directory.
//
// The decisions are pure functions of [Facts], so you can also use them without a cluster.
// [Promote] says why a learner has no vote yet, and [NextStep] gives the next step of a
// decommission. Get the facts from [Steward.Facts] on the leader, or from [Outline] on any member.
//
// An error matches raftlog.ErrRetry (nothing happened; try again), raftlog.ErrRefused (nothing
// happened; retrying will not help) or raftlog.ErrOutcomeUnknown (the operation may have taken
// effect).
//
// The file example_test.go assembles whole nodes, and example_decisions_test.go calls the pure
// functions. Most of the other names serve Stele's own packages.
//
// # What the caller must guarantee
//
//   - All initial members have the same list in GenesisConfig.Peers.
//   - The nonce is random, and lasts exactly as long as the data directory. The nonce of
//     storage.Identity does.
//   - GenesisConfig.Save makes the state durable before it returns.
//   - The network can reach a node by its ID. The addresses come from the metadata and, while that
//     is empty, from State.Adopted or JoinerConfig.Reached.
//   - Something else moves the partition replicas off a draining member, as a topic.Manager does.
//     The Steward only waits until none is assigned to it.
//   - A node stops when Enter or a Run method returns a [*RemovedError]. It can return only with an
//     empty data directory.
//
// # Design
//
// The remaining sections describe the design.
//
// # Node lifecycle
//
//	empty directory ──▶ nonce: 128 random bits that identify the incarnation
//	      │
//	      │ initial member                          any other node
//	      ▼                                              │
//	   genesis ──── a cluster exists that does ────────▶ join
//	      │         not list this incarnation            │ member.join, at least every 2 s
//	      │ listed                                       ▼
//	      │                                      admitted: node ID, replica ID
//	      │                                              │ the Steward adds its replica
//	      │                                              ▼
//	      │                                           learner ◀────────┐
//	      │                                              │ member.promote, every 2 s
//	      ▼                                              ▼             │ dead for 1 min:
//	    voter ◀───────────────────────────────────────  voter ─────────┘ demoted
//	      │
//	      │ member.heartbeat, every 5 s; marked dead after 30 s without one
//	      ▼
//	   draining ─▶ partitions moved off ─▶ backlog zero ─▶ leadership transferred
//	      │ (can be canceled up to here)
//	      ▼
//	   leaving ─▶ removed from the configuration ─▶ record deleted, tombstone written
//
// An incarnation of a node lasts as long as the node's data directory. A name can be reused, but a
// node ID, a replica ID and a nonce belong to one incarnation. A node whose disk was wiped has a
// new nonce and is a new member, even under its old name. When a member is removed, the cluster
// keeps its nonce in a record called a tombstone, and rejects that incarnation if it returns.
//
// # Genesis
//
// Genesis is the protocol that bootstraps a new cluster. Each initial member starts with an empty
// directory. The member whose name sorts first is the founder. Only the founder may create the
// initial configuration, which is called a Founding:
//
//	founder                          every other initial member
//	-------                          --------------------------
//	checks that its own listed address reaches this process
//	probes all ───── probe{nonce} ──▶ calls back the founder's listed address,
//	                                  persists the founder's nonce
//	           ◀──── unconfigured ── responds {name, nonce, hash of its list}
//	if all responded in this round with
//	equal lists and distinct nonces:
//	creates and persists the Founding
//	sends it ─────── offer ─────────▶ adopts it if it lists this incarnation and
//	                                  comes from the founder it last responded to
//	           ◀──── request ──────── (a member that missed the offer polls)
//
// Bootstrap needs a response from every initial member, so a timeout never creates a cluster. A
// Founding lists nonces as well as names. A member whose disk was wiped can therefore neither vote
// nor bootstrap a second cluster, and it joins the existing cluster instead. An initial member also
// joins if its peers have themselves joined a cluster and have no Founding to send. [Enter] handles
// both bootstrap and joining.
//
// A founder may send its Founding to some members, lose its disk, and probe the remaining members
// as a new incarnation. Those members are then bound to the new incarnation and would wait for it
// forever. To prevent this, a member that receives a Founding from another founder forwards the
// Founding to the founder that it is bound to. When that founder sees a Founding without its own
// nonce, it records on disk that it will never bootstrap, and says so in its response. The member
// may then adopt the Founding.
//
// Nodes without initial members create a cluster only when Genesis.Bootstrap is called on one of
// them. bootstrap.go describes that protocol.
//
// # Joining
//
// A [Joiner] tries the addresses of recent leaders, newest first, and then its configured peers. A
// node that is not the leader redirects the joiner, which follows at most four redirects in one
// attempt. If a peer returns an error, the attempt continues with the next peer. The joiner also
// tries the next peer without waiting for a peer that is silent. A removed node no longer learns of
// new leaders, so it redirects to the members that it last knew.
//
// The leader decides on a request as follows:
//
//	joining node                          reply               code
//	removed or rejected incarnation       removed             409
//	existing member                       accepted: staged    200   only its address may change
//	                                      or voter
//	different segment size                otherSettings       409   the joiner gives up
//	build supports too few commands       olderRelease        409   the joiner keeps trying
//	new name                              accepted: staged    200
//	name of a member not heard from       accepted: staged    200   replaces that member
//	for 30 s under this leader
//	name of a live member                 accepted: deferred  200   removed, once that member sends a
//	                                                                heartbeat after the first request
//
// A node that is not the leader replies notLeader (421). A node that is not in a cluster
// replies unconfigured (412).
//
// Joining is idempotent: a nonce maps to one member, even if messages are lost or duplicated.
// After it is accepted, the joiner continues until its own replica sees a leader. It resumes
// after 15 s without a leader, because the addresses that it knows may be stale.
//
// # Promotion
//
// A learner repeatedly requests promotion, and the leader decides with [Promote]. The leader never
// promotes a learner that has not asked. An observer is a member that never asks.
//
// Promoting an unreachable learner could cost the cluster its quorum. A new leader therefore calls
// every learner at once, and promotes no learner for 12 seconds. A call times out after 10 seconds,
// so by then the leader knows which learners are unreachable.
//
// A node that has just joined does not wait if one change leaves three or more voters that respond, because
// the cluster then survives the death of any one learner. promote_early.go has the conditions.
//
// A cluster has at most five voters. Any further learners are standbys, which keep requesting
// promotion. A standby replaces a voter that leaves. It also replaces a voter that is marked dead
// and has had no raft contact for a minute. The same joint change demotes the dead voter, which
// remains a member. The function [Standby] implements these rules, and the rules that spread the
// votes over zones.
//
// A new incarnation of a node replaces its unresponsive predecessor in one joint change, but only
// after every other voter has durably committed the previous change. Otherwise the loss of one more
// disk could lose both changes.
//
// Adding a node as a learner first follows section 4.2.1 of the Raft dissertation, and
// replacement by joint consensus follows section 4.3. Node IDs that are bound to a data
// directory correspond to the directory IDs of KIP-853.
//
// # Failure detection
//
// Every member sends heartbeats to the leader. The leader timestamps them and writes them to
// the log, so all replicas agree on them. Timeouts, however, are measured on the leader's
// monotonic clock and only within its own term, because wall clocks jump and a new leader has
// received no heartbeats yet. The timers restart after a process pause.
//
// The command that marks a member dead carries the timestamp of the member's last heartbeat. The
// command is rejected if a newer heartbeat was applied first. If marking the silent voters would
// leave no majority of live voters, the leader marks no voter, because the fault is more likely its
// own. Marking a member dead removes no replicas, and the member's next heartbeat clears the mark.
//
// Ready reports whether a node can serve: it is the leader or has had contact with the leader
// within 5 s, and its metadata has caught up at least once.
//
// # Decommissioning
//
// [NextStep] chooses the next step of a decommission from [Facts] alone, so a new leader resumes
// where the previous leader stopped. A node is not removed until it reports an empty backlog,
// unless an operator forces the removal. Canceling a decommission invalidates the node's earlier
// reports. The leader never removes itself. It transfers its leadership, and the next leader
// continues.
//
// A decommission leaves at least three voters unless it is forced, and it always leaves a live
// majority. If a remaining voter is lost after the member was marked leaving, the member stays
// a voter until another node joins or an operator forces the removal.
//
// Before the leader removes a member from the raft configuration, it commits a mark that the member
// is leaving. The mark is in the same log as cancellations, and it resolves two races. First, a
// cancellation can arrive while the configuration change is in flight and its outcome is unknown.
// Second, a removed replica must not return under the same ID, because delayed messages from before
// its removal would be attributed to it.
//
// # Loss of quorum
//
// A cluster never bootstraps again or shrinks to its surviving nodes automatically. An operator
// can force a recovery offline. A Survey describes the directory of a stopped node.
// PlanRecovery takes all surveys and chooses one surviving replica for each group that has lost
// its quorum. The plan is then applied to each directory; see recover_plan.go and
// raftlog/forced_recovery.go.
//
// Each forced recovery raises a counter called the recovery epoch. New IDs carry the epoch in their
// top bits, so they cannot collide with IDs that the lost nodes allocated. Every frame and call
// carries the epoch too, so the cluster rejects a lost node that returns. The ID of the recovery
// plan is sent with the epoch. Two clusters that reached the same epoch by different plans
// therefore reject each other's nodes, and no later plan can combine them. Lost nodes are removed
// as in a forced decommission and get tombstones.
//
// # Versions
//
// The metadata commands that this package uses require cluster version 2, so no node can join a
// cluster at version 1. The leader raises the version once every member has announced support for
// the new version in the current term; see version.go. A member that loses its disk does not
// block the upgrade, because its new incarnation counts instead after the usual replacement
// timeout. A lost member without a new incarnation blocks the upgrade for ten minutes.
//
// A request that a peer does not support has no effect. Calls reports the cluster version that
// introduced each method.
//
// # Concurrency
//
// Decisions, such as Promote, Standby, NextStep and Ready, are pure functions. They use no
// goroutines, clocks, locks or I/O. Rules holds the thresholds. Each driver runs on the caller's goroutine until
// its context is done:
//
//	Enter        at startup                 bootstraps or joins a cluster
//	Joiner       every node                 rejoins while there is no leader
//	Heartbeater  every node                 sends heartbeats
//	Promoter     every node but observers   requests promotion while a learner
//	Steward      every node                 on the leader, reconciles at least once a second after
//	                                        a read barrier; starts a pause detector and one
//	                                        goroutine per outgoing call, which end with Run
//
// Steward.HandleCall runs on the transport's goroutines and never waits for the calling node.
// The lock order is Steward.confLock, Steward.mu. Only confLock is held across calls to the
// metadata, raft or the network, for the duration of a configuration change.
//
// # Defaults
//
// In every configuration, a nil Logger sends warnings and errors to slog.Default, a nil Random is crypto/rand,
// and a zero
// Newest is metastore.NewestCommand. Clock is not used; leave it nil. If a required
// function or interface is nil, NewSteward, Enter or the driver's Run returns a *ConfigError.
package membership
