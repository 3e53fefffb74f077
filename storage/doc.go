// Package storage manages a node's data directory: the raft write-ahead log, the partition logs
// and the node's identity.
//
// It is a building block. Applications use package stele, and need this one only for its ID and
// error types, for [FS], or to inspect a stopped node with [ReadOffline].
//
// A node is a member of many raft groups. Syncing separate files for each would saturate the
// disk, so all groups share one write-ahead log, the journal:
//
//	            synced before acknowledging              synced before a checkpoint
//
//	 rounds of  +------------------------------+  apply   +----------------------------+
//	 all groups | journal                      |--------->| partition log, per replica |
//	----------->| one write, one sync a round  |          | segments, append-only      |
//	            +------------------------------+          +----------------------------+
//	                     ^ replayed from                     ^ truncated at
//	                     |        +------------------+       |
//	                     +--------| checkpoint table |-------+
//	                              | two copies       |
//	                              +------------------+
//
// The journal is a sequence of frames that hold the entries and hard states of all groups.
// [Store.WriteRound] writes a batch of frames, called a round, atomically. When a file is full,
// [Store.Rotate] starts a new generation in another file with the states of all replicas.
// [Store.Checkpoint] syncs the partition logs and records that replay starts at that
// generation, after which older files are reused. The checkpoint table has one row per replica:
// its hard state, its configuration and the durable position of its log.
//
// [Open] reads the table, replays the journal and rewrites the result as a new generation (see
// recovery.go, and format.go for the encoding). It does not read the partition logs.
// [Store.OpenLog] truncates each at its checkpointed position, and raft reapplies the entries
// in ReplicaState.Tail. A replica that installs a snapshot switches to a new log with a single
// frame, called a reset.
//
// A partition log holds committed entries with the result of applying them: the [Verdict] and
// the offsets. It is never truncated by a raft conflict. Its segments depend only on the
// entries, so replicas can be compared file by file.
//
// [Log.Prewrite] saves writing a large entry twice. It syncs most of the entry's data at its
// future place beyond the end of the log, and the journal stores a reference to it.
//
// A topic directory has the topic's incarnation ID in its name and in a marker file, which is
// checked whenever a file in it is opened. Directories that must not be served are moved to
// quarantine. There they can be inspected ([Store.Describe], [Store.ReadQuarantined]), and
// deleting them requires proof from the metadata that they are obsolete. An operator can
// identify a directory that lost its marker with [Adopt].
//
//	<dir>/LOCK  FORMAT  IDENTITY  SYNCED
//	<dir>/HALTED  conflicts/    after a conflict with other replicas: history.go
//	<dir>/journal/<number>.journal  checkpoint.0  checkpoint.1
//	<dir>/topics/<name>@<incarnation>/INCARNATION
//	<dir>/topics/<name>@<incarnation>/<partition>.<replica>/   the partition logs
//	<dir>/topics/<name>@<incarnation>/<partition>.<replica>/<reset>.reset/   after a reset
//	<dir>/quarantine/<name>@<incarnation>~<n>/REASON
//	<dir>/quarantine/<name>@<incarnation>.<partition>.<replica>~<n>/REASON
//	<dir>/quarantine/meta.<replica>~<n>/REASON    after joining as a new member: renew.go
//	<dir>/reserve/<n>.ballast    shortened to free space on a full disk: reserve.go
//
// # Concurrency
//
// One goroutine at a time may call WriteRound and Rotate, and one may run Checkpoint
// concurrently with it. Each log has one writer and any number of readers. Everything else is
// safe for concurrent use. Calls block on file system I/O. The lock order is
// journal.checkpointing, the logs' locks (see logSet), journal.writing, journal.mu.
//
// With [Config.LogBufferSize], a busy log has a goroutine that writes its buffer until the log
// is idle or closed (log_stream.go). A checkpoint of many logs syncs them on several goroutines
// and waits for those.
//
// # Failures
//
//   - A failed write or sync of the journal or table fails the Store: all later calls return
//     the same error. So does a frame that recovery would reject.
//   - A failed write or sync of a partition log fails only that log. Checkpoint reports it and
//     keeps its unsynced entries for RewindLog or the next Open.
//   - If the journal or table is corrupt, Open returns a *DamageError and changes nothing.
//   - Reading a corrupt range of a partition log returns a *DamageError until a [Verifier]
//     repairs it from another replica.
//   - If a topic directory's marker does not match, all its logs return ErrLogClosed and their
//     data is lost to this node.
//   - If the pages that the journal refers to are corrupt, OpenLog returns ErrLogLost for that
//     replica.
//   - A torn write at the end of the journal was never acknowledged and is discarded.
//   - A write to a full disk releases ballast. Without ballast, or without a file
//     descriptor, a writer waits ([Store.RetryShortages]) or fails. A reader gets the error.
//
// # Assumptions
//
// A successful sync makes a file's content and size durable. Sector writes are atomic. Only the
// Store changes the directory, and it is never replaced by an older copy.
//
// Open detects a truncated, zeroed or deleted journal tail by comparing the journal with the
// SYNCED file. After a process crash this covers every acknowledged round. After a power loss
// it covers the rounds up to the last [Store.SyncEnd]; the loss of later ones looks like a torn
// tail.
package storage
