// Package topic stores records in topics. A topic is a set of partitions, and each
// partition is a raft group whose committed log is what readers read.
//
// Most programs use the root package, stele, which has aliases for the everyday types
// documented here: [Producer], [Reader], [Record] and the errors. [Manager] and
// [Partition] are building blocks for programs that assemble their own node.
//
// # The path of a record
//
//	Produce ──► batch ───────► leader ───► raft group ──► Apply ──► partition log ──► Fetch
//	(many       (built by the  (local or   (quorum,       (offset,  (committed        (whole
//	 callers)    producer)      remote)     synced)        verdict)  entries only)     batches)
//
// A batch is one raft entry. It has the same bytes in the journal, on the network, in the
// partition log and in a reader's buffer, except that reads fill in the base offset.
// Replicas decide each entry's offsets and verdict at apply, from earlier entries alone:
//
//	verdict     entry                                                    offsets
//	data        records that were appended                               count
//	duplicate   a batch that its producer had already appended           none
//	refused     malformed, out of sequence, for another incarnation,     none
//	            or for a closed partition
//	control     closes or reopens the partition, or moves its start      none
//	empty       starts a leader's term                                   none
//	config      changes the group's configuration                        none
//
// Readers see only data entries. Offsets therefore have no gaps and are equal on all
// replicas, across elections, retries and restarts.
//
// # Producing
//
// A producer keeps a queue per partition. Records occupy its buffer until they have a
// result. When the buffer is full, calls wait in arrival order, or fail if
// ProducerConfig.FailWhenFull is set. Space is freed before a callback runs, so a callback
// may produce.
//
// Within a partition, the records of one call, and of consecutive successful calls, have
// ascending offsets. Concurrent calls and different partitions are unordered. The
// ProduceAsync callbacks of a partition run one at a time in call order, except for calls
// whose context ended.
//
// A batch that was not accepted, or whose outcome is unknown, is resent unchanged until it
// has a result or the producer is closed. A remote attempt ends when the local replica
// learns of a new leader or term. Without a local replica it ends after 2 s, doubling up to
// CallTimeout. Callers see such failures only if their context ends, or if nothing can have
// been appended for CallTimeout. Refused batches are not resent, nor are batches for an
// earlier incarnation of the topic.
//
// # Idempotence
//
// A producer numbers its records in each partition, and the partition appends each number
// once; [Producers] has the rules and limits. Up to [RememberedBatches] batches may be in
// flight. After [ErrUnknownProducer] the producer takes a new ID for that partition. Unsent
// batches use the new ID, and those already sent have an unknown outcome. With
// ProducerConfig.Anonymous, only batches that were certainly not appended are resent.
//
// Producer state is derived from the log, and snapshotted at the same indexes on all
// replicas. A reopened replica loads it when it first applies records.
//
// # Reading
//
// A replica serves records up to its high watermark, which is what it has applied. It
// starts serving once a leader of the current term has confirmed that the watermark has not
// regressed. A reader sends the highest watermark it has seen, and a replica that is behind
// it returns an error.
//
// A reader prefers the local replica. If that is missing, behind or not yet readable, the
// reader tries other nodes, leader first, with long polls of up to FetchWait. After an empty
// local poll it checks another replica, in case the local one has stalled. Failures are
// retried until ctx ends. Offsets ascend without repeats, and without gaps unless the topic
// is compacted.
//
// # Append times
//
// Every batch carries its append time, by the cluster's time of day at the leader. Append
// times never decrease within a partition: a batch with an earlier time is refused at apply
// and resent. [FromTime] is therefore a binary search with the same result on all replicas.
//
// From cluster version 4, a [KindRewind] entry corrects an append time that is in the
// future. Records before that entry count as appended no later than it.
//
// # Retention
//
// A topic can limit the age and size of its partitions. Committed entries remove the same
// records on all replicas. A compacted topic instead keeps the latest record of each key.
//
// # Managers
//
// A [Manager] runs a node's share of all topics. Once the metadata has caught up, its
// reconciler opens the replicas assigned to the node, and moves those of deleted topics to
// quarantine. It retries failures with backoff, without delaying other replicas.
//
//	call                waits for                             ends early with
//	CreateTopic         a metadata quorum, and a leader in    ctx (unknown)
//	                    each partition
//	DeleteTopic,        a quorum of the metadata and of each  ctx (unknown; finished in
//	UndeleteTopic       partition                             the background)
//	SetRetention        a metadata quorum                     ctx (unknown)
//	Produce             the topic, buffer space, and a        ctx (retry if unsent, else
//	                    quorum of the partition               unknown); CallTimeout
//	                                                          without a leader (retry)
//	NewReader           the topic, and a readable replica     ctx (retry)
//	TransferLeadership  the new leader to take over           ctx (unknown); CallTimeout
//	                                                          without a leader (retry)
//	Fetch               a record                              ctx (retry)
//	Producer.Close      the results of all records            ctx (unknown)
//
// Every error has an outcome: nothing happened (retry), nothing ever will (refused), or the
// operation may have happened (unknown). See [raftlog.OutcomeOf]. A call whose context has
// already ended does nothing, and closing the manager ends all calls with [ErrClosed].
//
// A missing topic or partition is reported only after a linearizable read. Names are
// case-sensitive, but two names that differ only in case cannot coexist.
//
// # Moves
//
// Replicas move while their partition serves: when a node drains, joins or fills up, or on
// [Manager.MoveReplica]. The metadata leader chooses moves with [Planned] and records each as
// the partition's target. The partition's leader then reconfigures its group step by step.
//
// The new replica joins as a learner. It copies the log and producer state of any other
// replica, resuming from another if interrupted, and gets the rest through raft. One joint
// configuration change then replaces the old replica. That one is detached, with its files
// intact, once a quorum of the new configuration knows of the change.
//
// A move is canceled if its destination drains or has been dead for two minutes, or if the
// topic is deleted. The replicas of a dead node stay assigned to it for Config.RebuildAfter.
// A move that delays the replacement of a disposable node is canceled at once.
//
// A partition's first replica is its preferred leader. Unless its node is draining, it gets
// the leadership back once it has caught up. When no replicas move, the metadata leader reorders
// them to even out the preferred leaders.
//
// # Deletion
//
// A topic deleted with a grace period can be restored with [Manager.UndeleteTopic] until the
// period ends.
//
// A node never destroys data on the evidence of its local metadata, which may be stale or
// corrupt. The garbage collector first obtains proof from a majority
// ([metastore.Store.Confirm]) that the topic was deleted or the replica removed. For a moved
// replica it also checks with the partition's group. Data without such proof stays in
// quarantine; see [Manager.Quarantine].
//
// # Goroutines
//
// [Manager] lists its goroutines and those of its producers. A producer whose leaders are
// local and healthy needs none: its callers and the raft groups send the queued batches.
// A [Reader] runs in its caller's goroutine. A [Partition] runs in those of its callers and
// of its group, which calls Apply, Applied and the callbacks of Append.
package topic
