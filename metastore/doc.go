// Package metastore implements a cluster's replicated metadata: members, topics, replica
// assignments and unique IDs. It is the state machine of raft group 1, the metadata group,
// which has a replica on every node.
//
// The package is a building block. Most programs use it only through package stele, which opens
// the [Store] and has aliases for its everyday types, such as [TopicConfig]. Import it to
// inspect the metadata in detail, or to assemble a node from packages raftlog and storage.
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
// The effect of a command depends only on the command and the state, so it is the same on all
// replicas, however they batch entries or restart. A rejected command also counts as applied.
// IDs and placement are decided at apply, so proposals do not become stale. File format.go
// specifies all encodings.
//
// # Members
//
//	admit ──▶ member: node ID, metadata replica ID          node IDs, replica IDs and
//	          ├ heartbeats; marked dead until the next      nonces are never reused
//	          ├ stays ⇄ drains ─▶ leaves
//	          └───────────────────┴─▶ remove ──▶ tombstone
//
// Package membership decides, on the leader, which nodes to admit, mark dead or remove. This
// package rejects decisions that are based on outdated state: marking a member dead or
// replacing it must name its last heartbeat, and a move must name the partition's generation.
// Ordinary heartbeats do not wake [Store.Watch].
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
// Every command on a topic names its incarnation. Commands on a soft-deleted topic also name
// the number of the [Deletion].
//
// # Versions
//
// A cluster starts at version 1. The version is raised when every member supports the next one.
// Until then, the cluster writes exactly the bytes that the older release writes.
//
// # Durability
//
// A change that returned nil is in the journals of a quorum. The database is not synced for it.
// Effects, applied index, term and configuration are written in one batch, also for empty,
// rejected and configuration entries. A crash therefore leaves the state of some applied index,
// and the raft log is replayed from there. No entry is skipped or applied twice.
//
// The state starts with the [Genesis] at index 1, which is not in the log: each initial member
// writes it locally. A node that joins later starts empty.
//
// # Snapshots
//
// A replica that needs entries which the leader has trimmed (see Config.TrimLogBytes) requests
// a snapshot over a stream ([MethodSnapshot]). The snapshot arrives in chunks and is stored
// next to the current state. An interrupted transfer resumes if the sender still holds that
// snapshot. Once the snapshot is complete and verified, the log is reset to its index and it
// replaces the current state, in a crash-safe order. The store keeps serving calls meanwhile,
// and the rule for catching up is unchanged. A snapshot that is late, corrupt, from another
// cluster or not ahead of the state has no effect.
//
// # State hashes
//
// Replicas at the same index have the same state unless one is corrupt. From cluster version 3,
// they compare hashes periodically and when a snapshot is requested:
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
// A forced recovery appends a command, offline, to the surviving log. The command raises the
// recovery epoch, which forms the top 16 bits of every ID, so IDs stay unique even if counters
// were rewound. It also records the survivors' new replicas, marks the other members for
// removal, and clears producer names, whose epochs the lost nodes may have raised. Detached
// data is kept, and nothing may be destroyed, until the operator calls [Store.EndHold].
//
// # Proofs
//
// The local state never suffices to destroy data. [Store.Confirm] performs a linearizable read,
// checks a claim locally and polls the voters. If a majority confirms the claim and none denies
// it, Confirm returns the proof that destructive calls require. On any failure there is no
// proof and the data stays. File confirm.go gives the safety argument.
//
// # Reads
//
// After a restart, the local state is arbitrarily old. Until the store has caught up,
// assignment lookups return [ErrUnavailable], never "not found" or an outdated list. The store
// has caught up once a recent linearizable read of this process has succeeded in the current
// term and the state machine has applied its index. It then stays caught up.
//
// Reads are stale by default (Topic, Topics, TopicByIncarnation, Members, Moves, Setting). They
// include the store's own changes after [Store.Session], and are linearizable after
// [Store.Barrier]; see also [Store.FindTopic]. All are served from memory, except for
// tombstones, loads and settings.
//
// # Mirrors
//
// A node that is not a member can keep a copy of the topics and members in memory; see
// [OpenMirror]. It long-polls any member for the changes since its applied index, so members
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
//	gate.run        Open             detects catching up         catching up, Close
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
