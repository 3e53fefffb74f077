// Package membership manages the members of a cluster: bootstrap, joining, promotion to voter,
// failure detection and decommissioning.
//
// It is a building block. Applications use the methods of stele.Node and need this package only
// for the types and errors that those methods return. It can also run without a Node, over a
// metastore, a raft group and any network; see the example.
//
// "Group 1" is the metadata raft group. "The leader" is its leader. Errors are classified by
// raftlog.ErrRetry (nothing happened; try again), raftlog.ErrRefused (nothing happened;
// retrying will not help) and raftlog.ErrOutcomeUnknown (the operation may have taken effect).
//
// # Node lifecycle
//
//	empty directory ──▶ nonce: 128 random bits that identify the incarnation
//	      │
//	      │ initial member                          any other node
//	      ▼                                              │
//	   genesis ──── a cluster exists that does ────────▶ join
//	      │         not list this incarnation            │ member.join, every 2 s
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
// An incarnation of a node lasts as long as its data directory. Names can be reused, but a node
// ID, a replica ID and a nonce belong to one incarnation. A node whose disk was wiped has a new
// nonce and is a new member, even under its old name. If a removed incarnation returns, the
// tombstone of its nonce rejects it.
//
// # Genesis
//
// Genesis is cluster bootstrap. Each initial member starts with an empty directory. Only the
// first by name, the founder, may create the initial configuration, a Founding:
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
// Bootstrap needs a response from every initial member; a timeout never creates a cluster. A
// Founding lists nonces as well as names, so a member whose disk was wiped can neither vote nor
// bootstrap a second cluster. It joins instead. So does a member whose peers joined a cluster
// themselves and have no Founding to send. Enter handles both bootstrap and joining.
//
// A founder may send its Founding to some members, lose its disk, and probe the rest as a new
// incarnation. Those members are then bound to the new incarnation and would wait for it
// forever. So a member that receives a Founding from another founder forwards it to the one it
// is bound to. An incarnation that sees a Founding without its own nonce durably renounces
// bootstrapping and responds accordingly. The member may then adopt the Founding.
//
// Nodes without initial members create a cluster only when Genesis.Bootstrap is called on one of
// them. bootstrap.go describes that protocol.
//
// # Joining
//
// A Joiner tries the addresses of recent leaders, newest first, and then its configured peers.
// A node that is not the leader redirects it; one attempt follows at most four redirects. An
// error from one peer does not end the attempt, and a silent one is not waited for before the
// next is tried. A removed node no longer learns of
// leaders, so it redirects to the members that it last knew. The leader decides with Admit:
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
// A learner repeatedly requests promotion. The leader does not promote learners on its own
// initiative, and observers never request it. The leader decides with Promote. A new leader
// calls every learner at once and promotes none for 12 s, which exceeds the call timeout of 10
// s. By then it knows which learners are unreachable; an unreachable voter could cost the
// cluster its quorum.
//
// There are at most five voters. Further learners are standbys and keep requesting promotion. A
// standby replaces a voter that leaves, or one that is dead and has had no raft contact for a
// minute. The dead voter is demoted in the same joint change, not removed. The function Standby
// has these rules, and those that spread the votes over zones. A new incarnation
// replaces its unresponsive predecessor in one joint change, but only after every other voter
// has durably committed the previous change. Otherwise the loss of one more disk could lose
// both changes.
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
// A dead mark carries the timestamp of the member's last heartbeat and is rejected if a newer
// heartbeat was applied first. If the marks would leave no majority of live voters, no voter is
// marked, because the fault is more likely the leader's. A dead mark removes no replicas, and
// the next heartbeat clears it.
//
// Ready reports whether a node can serve: it is the leader or has had contact with the leader
// within 5 s, and its metadata has caught up at least once.
//
// # Decommissioning
//
// NextStep depends only on Facts, so a new leader resumes where the previous one stopped. A
// node is not removed until it reports an empty backlog, unless an operator forces the removal.
// A cancel invalidates earlier reports. The leader never removes itself: it transfers
// leadership, and the next leader continues.
//
// A decommission leaves at least three voters unless it is forced, and it always leaves a live
// majority. If a remaining voter is lost after the member was marked leaving, the member stays
// a voter until another node joins or an operator forces the removal.
//
// The leaving mark resolves two races. A cancel can arrive while the configuration change is in
// flight and its outcome is unknown. And a removed replica must not return under the same ID,
// because delayed messages from before its removal would be attributed to it. So the mark is
// committed first, in the same log as cancels.
//
// # Loss of quorum
//
// A cluster never bootstraps again or shrinks to its surviving nodes automatically. An operator
// can force a recovery offline. A Survey describes the directory of a stopped node.
// PlanRecovery takes all surveys and chooses one surviving replica for each group that has lost
// its quorum. The plan is then applied to each directory; see recover_plan.go and
// raftlog/forced_recovery.go.
//
// The cluster continues in the next recovery epoch. New IDs carry the epoch in their top bits,
// so they cannot collide with IDs that the lost nodes allocated. Every frame and call carries
// the epoch too, which fences lost nodes that return. The plan ID is sent with it: two clusters
// that reached the same epoch by different plans reject each other's nodes, and no later plan
// can combine them. Lost nodes are removed as in a forced decommission and get tombstones.
//
// # Versions
//
// The metadata commands that this package uses require cluster version 2; below it, no node can
// join. The leader raises the version once every member has announced support for it in the
// current term; see NextVersion. A member that loses its disk does not block the upgrade: its
// new incarnation counts instead, after the usual replacement timeout. A lost member without a
// new incarnation blocks it for ten minutes.
//
// A caller that does not know its peer's release sends the newest encoding of a request. If the
// peer does not support it, the request has no effect, and the caller sends the result of
// OlderForm. Calls reports the cluster version that introduced each method.
//
// # Concurrency
//
// Admit, Promote, Standby, MarkDead, NextStep, NextVersion, Seats, Strays, Forget,
// PlanDecommission and Ready are pure functions. Walk and Member use no goroutines, clocks,
// locks or I/O. Rules holds the thresholds. Each driver runs on the caller's goroutine until
// its context is done:
//
//	Enter        at startup                 bootstraps or joins a cluster
//	Joiner       every node                 rejoins while there is no leader
//	Heartbeater  every node                 sends heartbeats
//	Promoter     every node but observers   requests promotion while a learner
//	Steward      every node                 on the leader, reconciles once a second after a read
//	                                        barrier; starts a pause detector and one goroutine
//	                                        per outgoing call, which end with Run
//
// Steward.HandleCall runs on the transport's goroutines and never waits for the calling node.
// The lock order is Steward.confLock, Steward.mu. Only confLock is held across calls to the
// metadata, raft or the network, for the duration of a configuration change.
//
// # Defaults
//
// In every configuration, a nil Logger discards the log, a nil Random is crypto/rand, and a zero
// Newest is metastore.NewestCommand. Clock is for this module's tests; leave it nil. If a required
// function or interface is nil, NewSteward, Enter or the driver's Run returns a *ConfigError.
package membership
