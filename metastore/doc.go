// Package metastore implements a cluster's replicated metadata: members, topics, replica
// assignments and unique IDs. It is the state machine of raft group 1, the metadata group,
// which has a replica on every node.
//
// Use it as a replicated catalog that says which topics exist and which nodes hold their
// partitions. It stores no records; package topic does that. A program that embeds Stele needs only
// [TopicConfig], [Retention] and [Topic], and package stele has an alias for each.
//
// # Usage
//
// A [Store] is one node's replica of the metadata. You implement a [Caller], which sends requests
// to other nodes, and normally a [Streamer], which opens streams for snapshots. On each node:
//
//  1. Open the data directory with storage.Open, and a host with [raftlog.Open].
//  2. Create the directory "meta" in the data directory. Call [Open] with the host,
//     storage.DiskFS(), a directory for the database such as "meta/db" in the data directory, and
//     the [Genesis], which lists the initial members.
//  3. Pass the requests of other nodes to [Store.HandleCall], and their streams to
//     [Store.HandleStream]. The names of their methods begin with "meta.".
//  4. Wait for [Store.CaughtUp]. Until then, the local state may be arbitrarily old, and
//     [Store.ListAssignments] returns [ErrUnavailable].
//  5. Make changes on any node, for example with [Store.CreateTopic]. The store forwards them to
//     the leader.
//  6. Read the local state with [Store.Topic], [Store.Members] and [Store.ListAssignments]. Call
//     [Store.Barrier] first if the read must see every acknowledged change. To follow changes, call
//     [Store.Watch], read the state, and then wait on the channel.
//  7. Close the host, then call [Store.Close], and then close the data directory.
//
// [raftlog.OutcomeOf] says whether a failed call may have taken effect; see "Errors".
//
// A store that has caught up has at least the cluster version [OldestVersion]. Package membership raises
// the version further, and adds and removes members. Without that package, call [Store.SetVersion] on
// the leader once every node runs a build that supports the version.
//
// The file example_test.go creates a topic on three nodes. In example_restart_test.go, a restarted
// node serves no assignment until it has caught up. Most of the other names serve the packages
// membership and topic.
//
// # What the caller must guarantee
//
//   - All initial members pass the same Genesis, at every start. Its cluster ID is unique, and its
//     members have distinct IDs, names and nonces.
//   - A node keeps its data directory and its database. A node that has lost them must return as a
//     new member, with new IDs.
//   - No other group on the host uses group ID 1, or a group or replica ID that the store assigns.
//   - The network reports the true sender of a request. The Caller marks an error with
//     [raftlog.Retry] only if the request was certainly not executed.
//   - Data is destroyed only with a proof from [Store.Confirm], never because the local state lacks
//     a topic.
//   - The topics and members that the store returns are shared, and are not modified.
//
// # Design
//
// The remaining sections describe the design.
//
// # Changes
//
//	any node                      the leader                    every node
//	--------                      ----------                    ----------
//	CreateTopic
//	  command (desired state,
//	  proposer's random IDs)
//	  ── "meta.propose" ─────────▶ decode, check
//	                               raft: durable on a quorum
//	                               ──────────────────────────▶ Apply: decide(state, command)
//	                                                              -> writes, result
//	  ◀───────────── result ────── the leader's result         one Pebble batch: writes,
//	  wait until applied locally                               applied index, configuration
//
// The effect of a command depends only on the command and the current state. The effect is
// therefore the same on all replicas, no matter how they batch entries or when they restart. A
// rejected command also counts as applied. IDs and the placement of replicas are decided when a
// command is applied, so a proposal cannot become out of date. The file format.go specifies all
// encodings.
//
// # Members
//
//	admit ──▶ member: node ID, metadata replica ID          node IDs, replica IDs and
//	          ├ heartbeats; marked dead until the next      nonces are never reused
//	          ├ stays ⇄ drains ─▶ leaves
//	          └───────────────────┴─▶ remove ──▶ tombstone
//
// Package membership decides, on the leader, which nodes to admit, mark dead or remove. This
// package rejects decisions that are based on outdated state. For that purpose, a command that
// marks a member dead or replaces it must name the member's last heartbeat, and a move must name
// the partition's generation. Ordinary heartbeats do not wake [Store.Watch].
//
// Leaving is irreversible. A member is marked as leaving before the removal of its metadata
// replica is proposed, because such a proposal may commit at any later time, and a removed
// replica never rejoins under the same ID.
//
// # Moves
//
// A partition keeps the replicas that it was created with until a move changes them:
//
//	StartMove   assigns a target: a new replica ID on a node; the partition's
//	            leader then copies the data and changes the raft configuration
//	FinishMove  makes the target a replica
//	CancelMove  drops the target
//
// Only the partition's leader knows whether its raft group includes the target, so only it may
// finish or cancel a move. The group's initial configuration never changes
// ([Partition.FirstReplicas]).
//
// # Topics
//
//	create ──▶ active ──▶ deleting ──▶ deleted: a tombstone for the incarnation
//	             ▲ └─▶ retiring ─▶ retired ─┘    soft deletion, until the grace period
//	             └──── restoring ◀──┘            ends or the topic is undeleted
//
// A topic gets a new ID, called its incarnation, each time that it is created. Every command on a
// topic names the incarnation. A command on a soft-deleted topic also names the number of the
// [Deletion].
//
// # Versions
//
// A cluster starts at version 1. The stores raise it to [OldestVersion] as soon as a majority of the
// voters supports that and no member refuses; see floor.go. It is raised further when every member
// supports the next version. Until then, the cluster writes exactly the bytes that the older release writes.
//
// # Durability
//
// When a change returns without an error, it is in the journals (the write-ahead logs) of a quorum.
// The database itself is not synced for each change. Instead, the store writes an entry's effects,
// the applied index, the term and the configuration in one atomic batch. It does so for empty,
// rejected and configuration entries too. After a crash, the database therefore holds the state at
// some applied index, and the raft log is replayed from there. No entry is skipped or applied
// twice.
//
// The state starts with the [Genesis] at index 1, which is not in the log: each initial member
// writes it locally. A node that joins later starts empty.
//
// # Snapshots
//
// If a replica needs entries that the leader has already trimmed (see Config.TrimLogBytes), it
// requests a snapshot over a stream ([MethodSnapshot]). The snapshot arrives in chunks and is
// stored next to the current state. An interrupted transfer resumes if the sender still holds that
// snapshot.
//
// Once the snapshot is complete and verified, the replica resets its log to the snapshot's index
// and replaces its state. The order of these steps makes a crash harmless. The store keeps serving
// calls meanwhile, under the rules in the section "Reads". A snapshot has no effect if it is late,
// corrupt, from another cluster or no newer than the current state.
//
// # State hashes
//
// Replicas at the same index have the same state unless one is corrupt. They
// compare hashes periodically and when a snapshot is requested:
//
//	leader         commits hash(nonce) at index i
//	every replica  hashes its state at exactly i, in the background
//	leader         polls the voters ("meta.statehash") and, if a majority has one
//	               hash, commits agreed(i, hash, replicas)
//	every replica  has that hash, or stops permanently with ErrStateDiverged
//
// Only an agreed state is sent as a snapshot, and the receiver verifies its hash, so a corrupt
// leader cannot spread its state. If no hash has a majority, no replica stops and no snapshot
// is sent (Config.OnStateSplit). File statehash.go gives the safety argument, limits and costs.
//
// # Recovery epochs
//
// When a majority is permanently lost, an operator can force a recovery, which appends a command to
// the surviving log while the node is stopped. The command raises the recovery epoch. The epoch
// forms the top 16 bits of every ID, so IDs stay unique even if their counters have moved
// backwards.
//
// The command also records the survivors' new replicas and marks the other members for removal. It
// clears the names of producers, because the lost nodes may have raised those producers' epochs.
// Detached data is kept, and nothing may be destroyed, until the operator calls [Store.EndHold].
//
// # Proofs
//
// A node never destroys data on the evidence of its local metadata alone. It first passes a claim,
// such as that a topic was deleted, to [Store.Confirm]. Confirm performs a linearizable read,
// checks the claim locally and polls the voters. If a majority confirms the claim and no voter
// denies it, Confirm returns the proof that destructive calls require. If any step fails, there is
// no proof and the data stays. The file confirm.go explains why this is safe.
//
// # Reads
//
// After a restart, the local state can be arbitrarily old. Until the store has caught up, looking
// up a replica assignment returns [ErrUnavailable], and never "not found" or an outdated list. The
// store has caught up once this process has made a recent linearizable read in the current term,
// has applied the log up to that read's index, and has reached [OldestVersion]. From then on, the store
// always counts as caught up.
//
// By default, Topic, Topics, TopicByIncarnation, Members, Moves and Setting read the local state,
// which may be out of date. Call [Store.Session] first to see this store's own changes, or
// [Store.Barrier] to make the read linearizable; see also [Store.FindTopic]. Reads are served from
// memory, except for reads of tombstones, loads and settings.
//
// # Clients
//
// A node that is not a member can keep a copy of the topics and members in memory; see
// [OpenClient]. It long-polls any member for the changes since its applied index, so members
// keep no state for it.
//
// # Errors
//
// Every error of a call matches exactly one of raftlog.ErrRetry, raftlog.ErrRefused and
// raftlog.ErrOutcomeUnknown, called its outcome: Retry, Refused or Unknown. A cancelled change
// is Unknown, and a cancelled read is Retry. Attempts that had no effect are retried until the
// call times out. An attempt with an unknown outcome is retried only if the command is
// idempotent or has a request ID; see command_table.go. For such commands, an attempt also ends on
// a leader change or after Config.AttemptTimeout.
//
// # Failures
//
// If a database write fails or a read finds corruption, the store stops ([Store.Failed]) and
// its raft group fails. A failure of the group also stops the store. A stopped store reports no
// leader and returns ErrUnavailable. The rest of the process is not affected. Close releases
// the files and the directory lock, so the store can be reopened. Pebble itself cannot be
// closed after such an error: its blocked goroutines and their memory remain until the process
// exits.
//
// # Goroutines
//
//	name            started by       job                         ends on
//	openGate        Open             detects catching up         catching up, Close
//	raiseToFloor    openGate         proposes OldestVersion      catching up, Close
//	fetchSnapshots  Open             installs snapshots          Close
//	watchDatabase   Open             reports a database failure  the failure, Close
//	followMembers   Open             updates the raft peers      Close
//	hashes.run      Open             hashes states               Close
//	hashes.rounds   Open             compares hashes, if leader  Close
//	voter polls     Confirm, rounds  poll one voter each         end of call or round
//	database.run    each access      calls Pebble                end of the access
//	Pebble's own    Open             flush and compact           Close
//
// Snapshot streams are served on the transport's goroutines. Close ends them and waits.
//
// Lock order: Store.mu, machine.mu, database.mu and hashes.mu are never held during calls into
// Pebble or raft, and the first three are never held together. sources.mu is held while Pebble
// closes a snapshot, and is taken before database.mu.
package metastore
