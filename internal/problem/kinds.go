package problem

import "time"

// MajorityLost precedes all advice to stop nodes after the loss of a majority. It does not depend on which
// members are disposable, because a node that waits to join cannot know that.
const MajorityLost = "Pause deploys and autoscaling, and do not stop a disposable node: its disk may hold the last copy. " +
	"If a release crashes, restart the old image in place, on the same disks. " +
	"\"A fleet without a majority\" in docs/recovery.md says how to save such disks and recover from them."

// restartInPlace is the way back from a bad release that deletes no disk.
const restartInPlace = "Restart the old image in place, as with `kubectl set image pods -l app=stele stele=OLD`."

// The problems that package status derives from the members' reports.
var (
	NoReadyNode = &Kind{
		Code:     "no_ready_node",
		Critical: true,
		Title:    "No reachable node is ready",
		Advice: "Start the nodes that are down, if they still have their disks. " + MajorityLost +
			" Only if the disks of a majority are lost, force a recovery, or restore: stop all nodes, empty all data directories, and then start them.",
	}
	NodeDown = &Kind{
		Code:  "node_down",
		Title: "Node {node} does not respond",
		Advice: "Start it or repair its network, which must also carry large packets: check the MTU of tunnels. " +
			"If it was started with an empty directory and a majority still has its data, wait. " +
			"Only if it is gone for good, and no new node has its name, add a node in its place and " +
			"run `stele decommission -name {node} -force`. That loses the records that it took with Accept and has not delivered.",
	}
	NodeDisposable = NodeDown.variant("If it is disposable",
		"Unless it has been replaced, start it or another node in its place. "+
			"Its replicas are rebuilt, and it is removed ten minutes after its death. "+
			"If it stays longer, `stele decommission -name {node}` removes it or says what still depends on it.")
	NodeReplaced = NodeDown.variant("If a new node runs under its name",
		"Wait: the new node {node} takes over, and the old one is then removed. Do not decommission the name, for that removes the new node.")
	NodeNotReady = &Kind{
		Code:   "node_not_ready",
		Title:  "Node {node} is not ready",
		Advice: "Remove the cause that the detail gives. A node that starts or joins becomes ready by itself.",
	}
	NodeDegraded = &Kind{
		Code:  "node_degraded",
		Title: "Node {node} is degraded",
		Advice: "Remove the cause that the detail gives: " +
			"synchronize a wrong clock, repair a broken link, check the disk, or fix a callback that blocks.",
	}
	NodeOutdated = &Kind{
		Code:   "node_outdated",
		Title:  "Node {node} runs a release that sends no status",
		Advice: "Upgrade it.",
	}
	PartitionsLost = &Kind{
		Code:     "partitions_lost",
		Critical: true,
		Title:    "Topic {topic} has lost partitions",
		Advice:   "A forced recovery left them no replica. Run `stele delete -topic {topic}`, and restore it.",
	}
	PartitionsOffline = &Kind{
		Code:     "partitions_offline",
		Critical: true,
		Title:    "Topic {topic} has partitions without a leader or a majority",
		Advice: "Start the nodes that `stele partitions -topic {topic} -local` lists for them, if they still have their disks. " +
			MajorityLost + " Only if the disks of a majority are lost, force a recovery, or restore.",
	}
	PartitionsUnreported = &Kind{
		Code:   "partitions_unreported",
		Title:  "Topic {topic} has partitions whose leader has not reported",
		Advice: "Ask another node. If that has their status, repair the network between this node and their leader.",
	}
	PartitionsUnderReplicated = &Kind{
		Code:  "partitions_under_replicated",
		Title: "Topic {topic} has partitions with too few live replicas",
		Advice: "Start or replace the nodes that are down, or add a node; see `stele partitions -topic {topic}`. " +
			"If a running node does not respond, check its network and the MTU of tunnels.",
	}
	PartitionsImpaired = &Kind{
		Code:   "partitions_impaired",
		Title:  "Topic {topic} has replicas that have failed or are being repaired",
		Advice: "Check the disk of the node that the detail names. If this lasts, replace that node.",
	}
	PartitionsLagging = &Kind{
		Code:   "partitions_lagging",
		Title:  "Topic {topic} has replicas that lag",
		Advice: "Wait for a node that catches up. Otherwise check its disk and network; see `stele partitions -topic {topic}`.",
	}
	PartitionsEndangered = &Kind{
		Code:  "partitions_endangered",
		Title: "Topic {topic} has partitions whose majority depends on stopping nodes",
		Advice: "Pause deploys, and keep those nodes and their disks until they have handed over their replicas. " +
			"Add nodes if too few stay.",
	}
	StoreUnavailable = &Kind{
		Code:     "store_unavailable",
		Critical: true,
		Title:    "No node serves the store {topic}",
		Advice: "Wait for a node that is loading it, and pause deploys and restarts until then. " +
			"Where it has stopped, follow the advice of `machine_stopped`.",
	}
	MoveStuck = &Kind{
		Code:   "move_stuck",
		Title:  "Topic {topic} has replica moves that are stuck",
		Advice: "Start the nodes of those partitions. A stuck move is planned again once its partition can cancel it.",
	}
	MachineStopped = &Kind{
		Code:      "machine_stopped",
		OfClients: true,
		Title:     "The state of {topic} has stopped on node {node}",
		Advice:    "Remove the cause that the detail gives, and restart the node.",
	}
	SnapshotUnreadable = &Kind{
		Code:      "snapshot_unreadable",
		OfClients: true,
		Title:     "Node {node} could not restore a snapshot of {topic}, and rebuilt the state without it",
		Advice: "Withdraw the build that wrote it, or deploy one that reads it everywhere. " +
			"The node replaces the snapshot, and the problem ends after ten minutes.",
	}
	MessageIDsCrowded = &Kind{
		Code:  "message_ids_crowded",
		Title: "Topic {topic} has little room for message IDs",
		Advice: "Shorten its deduplication window with `stele configure`, which frees room at the next write. " +
			"Or add partitions with `stele resize`.",
	}
	DataQuarantined = &Kind{
		Code:  "data_quarantined",
		Title: "Node {node} has data in quarantine that needs a decision",
		Advice: "Run `stele quarantine list` against that node, and save what you need with `stele quarantine restore`. " +
			"Then run `stele quarantine reclaim`; if it refuses, stop the node and give it `-dir` and `-yes`.",
	}
	ArchiveBehind = &Kind{
		Code:   "archive_behind",
		Title:  "The archive is behind",
		Advice: "Remove the cause that `stele archive status` gives. If archiving was ended on purpose, run `stele archive disable`.",
	}
	ArchiveBlocked = &Kind{
		Code:     "archive_blocked",
		Critical: true,
		Title:    "Topic {topic} stops the archive of all topics",
		Advice: "Start the nodes that `stele partitions -topic {topic} -local` lists. If their disks are lost, see `partitions_offline`. " +
			"If the topic is expendable, delete it, or restart the nodes with `-archive-exclude {topic}`.",
	}
	ArchiveUnprotected = &Kind{
		Code:   "archive_unprotected",
		Title:  "The archive has no point of this cluster yet",
		Advice: "Wait for the first full backup; `stele archive sync` returns when it is written. Until then, new writes cannot be restored.",
	}
	ArchiveDamaged = &Kind{
		Code:     "archive_damaged",
		Critical: true,
		Title:    "The archive is damaged until a new full backup is written",
		Advice: "The writer takes one by itself; `stele archive status` shows if that fails. " +
			"Find what changed the store, such as a lifecycle rule or a bad disk.",
	}
	ArchiveShared = &Kind{
		Code:     "archive_shared",
		Critical: true,
		Title:    "Another cluster has written to the archive's store",
		Advice: "First find out which history has the right data, with `stele archive histories` and `stele archive read`: " +
			"it may be the other. Stop the wrong cluster or give it a location of its own, and only then delete its history. " +
			"Until then, a restore must name the right history.",
	}
	ArchiveStoreDiffers = &Kind{
		Code:     "archive_store_differs",
		Critical: true,
		Title:    "The store of node {node} lacks the archive's last point",
		Advice: "Give all nodes the same store, and check that a shared directory is mounted. " +
			"If the store that has the point is gone, run `stele archive disable` to have a new history started.",
	}
	ArchiveStoreUnusable = &Kind{
		Code:     "archive_store_unusable",
		Critical: true,
		Title:    "The archive's store refuses node {node}",
		Advice: "Waiting will not help. Check that the bucket exists, that the node may create, read, list and delete objects, " +
			"and that the store has conditional writes or hard links.",
	}
	ArchiveStoreDown = &Kind{
		Code:   "archive_store_down",
		After:  time.Minute,
		Title:  "Node {node} cannot reach the archive's store",
		Advice: "Repair the store, or this node's network or mount. Until then, the node cannot write the archive.",
	}
	ArchiveUpkeep = &Kind{
		Code:   "archive_upkeep",
		Title:  "The archive needs attention",
		Advice: "Remove the cause that the detail gives. While full backups or deletions fail, the archive keeps growing.",
	}
	ArchiveBreak = &Kind{
		Code:   "archive_break",
		Title:  "The archive has had a break within the last day",
		Advice: "Check with `stele archive histories` and `stele archive verify` that the points you need are there.",
	}
)

// The problems of a node's storage, deliveries and membership, which it puts in its List.
var (
	DiskLow = &Kind{
		Code:   "disk_low",
		After:  time.Minute,
		Title:  "The disk of node {node} is running out",
		Advice: "Free or add space, add a node in its zone, or remove records with `stele retain`, `trim` or `delete`.",
	}
	DiskFull = &Kind{
		Code:     "disk_full",
		Critical: true,
		Title:    "The disk of node {node} is full, so it rejects writes",
		Advice: DiskLow.Advice +
			" If a partition's trims and moves time out, stop its leader until another is elected, and restart it with its disk.",
	}
	NoRoomForCopies = &Kind{
		Code:  "no_room_for_copies",
		Title: "Replicas cannot be rebuilt or handed over, because no disk has room for them",
		Advice: "Add the space that the detail gives, start the nodes that are down, " +
			"or remove records with `stele retain`, `trim` or `delete`. Until then, stop no further node.",
	}
	NoRoomInZone = &Kind{
		Code:  "no_room_in_zone",
		After: time.Minute,
		Title: "Replicas share a zone because another zone has no room, so the loss of one zone can stop their partitions",
		Advice: "Add the space that the detail gives, or remove records with `stele retain`, `trim` or `delete`. " +
			"The replicas then spread by themselves.",
	}
	ReplicationStalled = &Kind{
		Code:     "replication_stalled",
		Critical: true,
		Title:    "Entries from node {node} do not reach other nodes, although its heartbeats do",
		Advice: "Make the network between them carry large messages: check the MTU of tunnels, " +
			"the size limits of proxies and of a custom transport, and the bandwidth. Replication then resumes by itself. " +
			"Nodes of an older release cannot confirm that: upgrade them, or restart this node.",
	}
	RetentionHeld = &Kind{
		Code:   "retention_held",
		After:  time.Minute,
		Title:  "Topic {topic} must keep records that its retention would remove",
		Advice: "Let the holder that the detail names catch up, or remove it. See `stele queues` and `stele attachments -topic {topic}`.",
	}
	ErasureLate = &Kind{
		Code:  "erasure_late",
		After: time.Minute,
		Title: "Deleted data may outlast EraseWithin",
		Advice: "Remove the cause that the detail gives, such as a hold or a full disk. Give all members the same `-erase-within`. " +
			"A state machine must be open on a member.",
	}
	CleanupFailing = &Kind{
		Code:   "cleanup_failing",
		After:  time.Minute,
		Title:  "Retention, compaction or snapshots of {topic} keep failing",
		Advice: "Remove the cause that the detail gives. The log grows until then.",
	}
	RemovalFailing = &Kind{
		Code:  "removal_failing",
		After: time.Minute,
		Title: "Node {node} cannot remove files that it no longer needs",
		Advice: "Remove the cause that the detail gives, such as wrong permissions. " +
			"The node keeps trying. Until it succeeds, the files take space, and deleted records stay in them.",
	}
	StoreCongested = &Kind{
		Code:  "store_congested",
		After: time.Minute,
		Title: "The stores on node {node} get writes faster than their database can take them",
		Advice: "Write less to key-value stores and schedulers, or give the node a faster disk. " +
			"Writers wait while all replicas of their store are congested.",
	}
	ExpiryLate = &Kind{
		Code:  "expiry_late",
		After: time.Minute,
		Title: "Keys of {topic} outlive their TTL",
		Advice: "Wait if many keys have expired at once. Otherwise write fewer keys with a TTL, " +
			"or remove the cause that another problem gives, such as a full disk or nodes that are down.",
	}
	MessageIDsOverBudget = &Kind{
		Code:  "message_ids_over_budget",
		After: time.Minute,
		Title: "Message IDs take too much memory on node {node}",
		Advice: "Shorten the deduplication window of the topic that the detail names, with `stele configure`. " +
			"Each partition frees the memory at its next `ProduceOnce`. " +
			"Or give the node more memory and raise `MemoryBytes`. More partitions do not help.",
	}
	DeliveryFailing = &Kind{
		Code:  "delivery_failing",
		After: time.Minute,
		Title: "Node {node} cannot deliver records to topic {topic}",
		Advice: "Remove the cause that the detail gives; the records wait until then. " +
			"If the topic was deleted by mistake, run `stele undelete -topic {topic}`.",
	}
	ScheduledDiscarded = &Kind{
		Code:  "scheduled_discarded",
		Title: "Scheduled records are discarded, because topic {topic} was deleted",
		Advice: "Restore the topic, or cancel its items with `stele schedule cancel`. " +
			"A new topic with its name gets only items that are added again. The entry ends ten minutes after the last loss.",
	}
	AttachmentLost = &Kind{
		Code:  "attachment_lost",
		Title: "Topic {topic} is no longer attached, because it or its parent was restored alone",
		Advice: "Run `stele attach -child {topic}` with the parent and delay that the detail gives. " +
			"Records from before that are not copied. Otherwise the entry ends a day after the deletion.",
	}
	UpgradeUnfinished = &Kind{
		Code:   "upgrade_unfinished",
		After:  time.Hour,
		Title:  "Node {node} keeps the cluster version from rising",
		Advice: "Upgrade it. Once you need no rollback, restart it without `MaxVersion`.",
	}
	DecommissionStuck = &Kind{
		Code:   "decommission_stuck",
		After:  time.Minute,
		Title:  "The decommission of node {node} cannot finish",
		Advice: "Remove the cause that the detail gives, or run `stele decommission -name {node} -cancel`.",
	}
	StopWaiting = &Kind{
		Code:  "stop_waiting",
		After: 10 * time.Second,
		Title: "Node {node} was told to stop, but the cluster still needs it",
		Advice: "Add a node, or remove the other cause that the detail gives. Until then, keep this node's disk. " +
			"Make deploys add nodes before they remove any, and add a machine if a new node waits for one.",
	}
	TurnWaiting = StopWaiting.variant("After a minute, if it is not disposable",
		"Start or repair the nodes that the detail names, and let them catch up. "+
			"A second signal ends the wait, and what the detail lists is then offline until a node is back.").after(time.Minute)
	RolloutHalted = &Kind{
		Code:  "rollout_halted",
		After: time.Minute,
		Title: "Node {node} halts the deploy, because the next step is not safe",
		Advice: "Delete no machine: the disks of the crashed nodes can bring the offline partitions back. " + restartInPlace +
			" If those disks are gone, see `partitions_offline`. Accepting that problem lets the deploy go on, and lets it delete disks.",
	}
	HaltedByStore = RolloutHalted.variant("If a store has failed",
		"See `machine_stopped` for the cause. If that is the new release: "+restartInPlace+
			" Then undo the deploy. Accepting `machine_stopped` lets the deploy go on, and replace the nodes that still serve the store.")
	HaltedByRestarts = RolloutHalted.variant("If a member keeps going down",
		"Restart that member in place with an image that works, or repair its network. "+
			"If it is disposable and the only one that fails, and `stele can-stop` allows it, you can instead delete its machine.")
	HaltedBySoleMember = RolloutHalted.variant("In a fleet of one",
		"Run the command that the detail gives. If the fleet is meant to grow, start a third node or accept this problem.")
	InSyncStalled = &Kind{
		Code:  "in_sync_stalled",
		After: 10 * time.Minute,
		Title: "Node {node} is not in sync, so a deploy or a rolling restart waits",
		Advice: "Stop no other node. Wait if a large partition or store is being copied. " +
			"Otherwise remove the cause that the detail or another problem gives, such as a node or disk that hangs.",
	}
	DisposalPending = &Kind{
		Code:  "disposal_pending",
		After: time.Minute,
		Title: "The cluster does not treat node {node} as disposable yet",
		Advice: "Finish the upgrade, or let the node deliver its records, as the detail says. " +
			"Until then, stop nodes one at a time, and decommission those that die.",
	}
	ZoneIndispensable = &Kind{
		Code:   "zone_indispensable",
		After:  time.Minute,
		Title:  "The loss of one zone would stop the cluster",
		Advice: "Add nodes that may vote in the other zones, until those have three together. The votes then spread by themselves.",
	}
	JoinRefused = &Kind{
		Code:  "join_refused",
		Title: "The cluster refuses node {node}",
		Advice: "Correct what the detail names and restart that node, or stop it. " +
			"The entry ends ten minutes after its last attempt at the latest.",
	}
	NodeCloned = &Kind{
		Code:     "node_cloned",
		Critical: true,
		Title:    "Two processes run as node {node}",
		Advice:   "Stop the one whose data directory is a copy, and delete that directory. The entry ends ten minutes later.",
	}
	ClusterNotFound = &Kind{
		Code:     "cluster_not_found",
		Critical: true,
		Title:    "Node {node} finds no cluster to join",
		Advice: "First check that discovery lists the members, and that they are running and reachable. " +
			"Only if the cluster is new or has lost every disk, run `stele init` or call `Node.Bootstrap`, once. " +
			"If it has lost a majority of its disks: " + MajorityLost +
			" Then force a recovery, or restore: stop all nodes, empty all data directories, and do that step.",
	}
	ClusterLost = ClusterNotFound.variant("If a node has seen the cluster",
		"Start the members that still have their data, and check that they are reachable. "+
			"If none is left, stop all nodes, empty all data directories, also those that were empty at their last start, "+
			"and then start them as after the loss of every disk.")
	ClusterDuplicated = &Kind{
		Code:     "cluster_duplicated",
		Critical: true,
		Title:    "Node {node} discovers another cluster with the same name",
		Advice: "New nodes may join either, and clusters never merge. If both are wanted, correct the discovery. " +
			"Otherwise save what you need from one with `stele backup`, stop all of its nodes, and then start them with empty directories.",
	}
	DiscoveryFailing = &Kind{
		Code:   "discovery_failing",
		Title:  "Discovery fails on node {node}",
		Advice: "Remove the cause that the detail gives. Until then, new nodes may not find the cluster.",
		After:  time.Minute,
	}
	MetadataSplit = &Kind{
		Code:     "metadata_split",
		Critical: true,
		Title:    "The voters' metadata differs and has no majority, so no node can join",
		Advice: "Take a backup. Then stop the nodes whose metadata is corrupt, and force a recovery from the others. " +
			"If you cannot tell which, restore.",
	}
	KafkaCrowded = &Kind{
		Code:  "kafka_crowded",
		Title: "Node {node} refuses Kafka clients, because it has too many connections",
		Advice: "Stop the clients that leak connections, or raise `kafka.Config.MaxConnections`. " +
			"The entry ends ten minutes after the last refusal.",
	}
)

// The explanations of stopped work that name only its symptom. See [Rule].
var (
	JobsFailing = &Kind{
		Code:     "jobs_failing",
		Critical: true,
		After:    10 * time.Minute,
		Title:    "No job of queue {queue} of {topic} succeeds",
		Advice: "Remove the cause that the detail gives. `stele queue jobs -topic {topic} -name {queue} -state delayed` lists the failed jobs, " +
			"and `stele queue cancel` drops one that cannot succeed. " +
			"The entry ends with the next success.",
	}
	JobsTimingOut = JobsFailing.variant("Seven minutes after a timeout",
		"Repair what the handler waits for, or raise the queue's `Timeout`. The entry ends with the next success.").after(7 * time.Minute)
	HandlerHung = &Kind{
		Code:      "handler_hung",
		Critical:  true,
		OfClients: true,
		Title:     "The program's code for {worker} on node {node} does not return",
		Advice: "Repair what it waits for, or restart that process. " +
			"If a handler needs this long, raise its queue's `Timeout` or its consumer's `ProcessTimeout`.",
	}
	GroupDeadLettering = &Kind{
		Code:      "group_dead_lettering",
		Critical:  true,
		After:     10 * time.Minute,
		OfClients: true,
		Title:     "Group {group} on node {node} sends all records of {topic} to its dead-letter topic",
		Advice: "Remove the cause that the detail gives. To handle the records again, move the group back with `stele group seek`. " +
			"The entry ends with the next success, or ten minutes after the last dead letter.",
	}
	GroupLosingRecords = &Kind{
		Code:  "group_losing_records",
		After: 5 * time.Minute,
		Title: "Group {group} has no members, and records of {topic} were removed before it read them",
		Advice: "Start its consumers with `SkipRemoved`, or first move it on in each such partition, as the detail says. " +
			"If the group is no longer used, run `stele group delete -group {group}`.",
	}
	ConsumersCrashing = &Kind{
		Code:     "consumers_crashing",
		Critical: true,
		After:    10 * time.Minute,
		Title:    "The members of group {group} keep dying or leaving at offset {offset} of partition {partition} of {topic}",
		Advice: "Find the cause in their logs, and fix the handler. It is this record or one soon after it. " +
			"To skip this one, run `stele group skip -group {group} -topic {topic} -partition {partition} -offset {offset}`.",
	}
	GroupNotCommitting = &Kind{
		Code:      "group_not_committing",
		After:     time.Hour, // as long as a handler may take
		OfClients: true,
		Title:     "Group {group} has members, but commits nothing in partition {partition} of {topic}",
		Advice: "Make the loop around `Poll` commit what it has handled, or set `AutoCommit`. Look for errors that it drops. " +
			"Until then, a restart repeats all of those records.",
	}
	KafkaNotCommitting = GroupNotCommitting.variant("For Kafka consumers, five minutes after retention has passed their offset",
		"Resume or repair the consumers, and make them commit. If they keep their offsets elsewhere, accept this problem.",
	).after(5 * time.Minute)
	NodeCrashing = &Kind{
		Code:  "node_crashing",
		After: 10 * time.Minute,
		Title: "Node {node} keeps crashing",
		Advice: "Find the cause in its log or its supervisor's, such as a lack of memory or a record that ends the process. " +
			"`stele groups` and `stele queues` show what is stuck. The entry ends after ten minutes without a crash, or with a clean restart.",
	}
	CallsFailing = &Kind{
		Code:      "calls_failing",
		Critical:  true,
		After:     2 * time.Minute,
		OfClients: true,
		Title:     "All calls of the program on node {node} to {topic} are refused",
		Advice: "Remove the cause that the detail gives. " +
			"If the topic was deleted by mistake, run `stele undelete -topic {topic}` or restore it. " +
			"The entry ends with the next success, or ten minutes after the last call.",
	}
	RecordsDropped = &Kind{
		Code:      "records_dropped",
		OfClients: true,
		Title:     "Records that node {node} produces to {topic} fail, and the program does not learn of it",
		Advice: "Remove the cause that the detail gives. If that is a request's canceled context, pass `context.WithoutCancel(ctx)`. " +
			"To learn of each failure, give `ProduceAsync` a callback and use `AcksQuorum`. The entry ends ten minutes after the last failure.",
	}
	Overloaded = &Kind{
		Code:      "overloaded",
		After:     time.Minute,
		OfClients: true,
		Title:     "The program on node {node} writes more than the cluster can take",
		Advice: "Write less, or add capacity: faster disks, a faster link, or more nodes and partitions. " +
			"The detail names what is overloaded. The calls that were shed have had no effect, and can be repeated later.",
	}
	CallbackFailing = &Kind{
		Code:      "callback_failing",
		After:     5 * time.Minute,
		OfClients: true,
		Title:     "Every call of {worker} on node {node} panics",
		Advice:    "Fix the callback; the node's log has its stack. The entry ends with the next success, or ten minutes after the last panic.",
	}
)

// The problems that components put in their node's List.
var (
	SetupWaiting = &Kind{
		Code:      "setup_waiting",
		Critical:  true,
		After:     time.Minute,
		OfClients: true,
		Title:     "The application cannot start on node {node}",
		Advice: "Remove the cause that the detail gives: start the nodes that are down, finish the upgrade, or undelete the topic. " +
			"Setup is repeated by itself.",
	}
	SettingsUnapplied = &Kind{
		Code:      "settings_unapplied",
		After:     time.Minute,
		OfClients: true,
		Title:     "Node {node} declares settings for {topic} that it may not apply",
		Advice:    "Make the change that the detail names with `stele configure`, `resize` or `queue configure`, or correct the program.",
	}
	DeclarationReplaced = &Kind{
		Code:      "declaration_replaced",
		After:     10 * time.Minute, // builds differ during a deploy
		OfClients: true,
		Title:     "What node {node} declares for {topic} is no longer in force",
		Advice: "Finish or withdraw the deploy that declares otherwise, and then restart one process that has the right declaration. " +
			"A client cannot change settings, so use `stele configure` or `queue configure` for it. " +
			"If an operator made the change, undo it, correct the program or accept this problem.",
	}
	DelayShortened = &Kind{
		Code:      "delay_shortened",
		OfClients: true,
		Title:     "A handler on node {node} postpones records of {topic} for longer than it can",
		Advice: "The record returns after 7 days. Have the handler postpone it again until it is due, or use a scheduler. " +
			"The entry ends ten minutes after the last such delay.",
	}
	WorkerFailing = &Kind{
		Code:      "worker_failing",
		Critical:  true,
		After:     30 * time.Second,
		OfClients: true,
		Title:     "Worker {worker} keeps failing on node {node}",
		Advice:    "Remove the cause that the detail gives, such as a missing queue, dead-letter topic or right. The worker restarts by itself.",
	}
	HandleStale = &Kind{
		Code:      "handle_stale",
		Critical:  true,
		After:     10 * time.Second,
		OfClients: true,
		Title:     "The program on node {node} still uses {topic} as it was before its deletion",
		Advice:    "Restart the program, so that it opens the present one. For a set of leases, first stop all holders and advance its tokens.",
	}
	RecordFailing = &Kind{
		Code:      "record_failing",
		Critical:  true,
		After:     time.Minute,
		OfClients: true,
		Title:     "Group {group} is stuck at offset {offset} of partition {partition} of {topic}",
		Advice: "Fix the handler, or give the group a dead-letter topic. " +
			"To skip the record, run `stele group skip -group {group} -topic {topic} -partition {partition} -offset {offset}`.",
	}
	ConsumerHung = &Kind{
		Code:      "consumer_hung",
		Critical:  true,
		OfClients: true,
		Title:     "The handler of group {group} on node {node} has not returned from offset {offset} of partition {partition} of {topic}",
		Advice:    "Restart that process, and make the handler return when its context ends. The record becomes a dead letter.",
	}
	PartitionBlocked = &Kind{
		Code:      "partition_blocked",
		Critical:  true,
		OfClients: true,
		Title:     "Group {group} cannot continue at offset {offset} of partition {partition} of {topic}",
		Advice: "Remove the cause that the detail gives. " +
			"If retention has removed the records, run `stele group seek -group {group} -topic {topic} -partition {partition} -to start`.",
	}
	RecurrenceUnknown = &Kind{
		Code:  "recurrence_unknown",
		After: time.Minute,
		Title: "Node {node} cannot compute when an item of {topic} recurs",
		Advice: "Give the node a time zone database, as by importing `time/tzdata`, or cancel the item. " +
			"It waits unless another replica has its zone.",
	}
	JobsWaiting = &Kind{
		Code:  "jobs_waiting",
		After: 5 * time.Minute,
		Title: "No worker takes the jobs of queue {queue} of {topic}",
		Advice: "Start a worker. If the queue is no longer used, stop what adds its jobs, " +
			"and run `stele queue delete -topic {topic} -name {queue}`.",
	}
	RecurringJobsWaiting = JobsWaiting.variant("For a recurring job",
		"Start a worker. If the job was removed from the code, run `stele schedule cancel -store {scheduler} -id {queue}`, "+
			"and then `stele queue delete -topic {topic} -name {queue}`.")
	RecurringJobOrphaned = &Kind{
		Code:  "recurring_job_orphaned",
		After: time.Minute,
		Title: "Recurring job {job} is still scheduled, but {topic} has no queue",
		Advice: "Start the program that has the job. " +
			"If the job was removed from the code, run `stele schedule cancel -store {scheduler} -id {queue}`.",
	}
	RecurringJobFailing = &Kind{
		Code:      "recurring_job_failing",
		After:     5 * time.Minute,
		OfClients: true,
		Title:     "Recurring job {job} keeps failing",
		Advice: "Remove the cause that the detail gives, or raise the job's timeout. " +
			"The entry ends with the next success; to try at once, run `stele recurring run -name {job}`.",
	}
	RecurringJobHung = &Kind{
		Code:      "recurring_job_hung",
		Critical:  true,
		After:     time.Minute,
		OfClients: true,
		Title:     "A run of recurring job {job} on node {node} does not end, and holds back the next",
		Advice:    "Restart that node, and make the handler return when its context ends.",
	}
	RecurringRuleOdd = &Kind{
		Code:  "recurring_rule_odd",
		Title: "An item of {topic} does not recur as its rule suggests",
		Advice: "Make the change that the detail proposes: " +
			"in the program that adds the item, or with `stele schedule add` and `stele schedule cancel`.",
	}
	DeadLettersWaiting = &Kind{
		Code:  "dead_letters_waiting",
		Title: "Queue {queue} of {topic} has dead letters",
		Advice: "See why with `stele queue dead-letters -topic {topic} -name {queue}`. " +
			"Then send them back with `stele queue redrive -topic {topic} -name {queue}`, or give them up with `stele queue discard`.",
	}
	DeadLettersLeft = DeadLettersWaiting.variant("If they are in its former dead-letter topic",
		"Switch to that topic as the detail says, and run `stele queue redrive -topic {topic} -name {queue}` or discard them. Then switch back.")
	DeadLettersBlocked = &Kind{
		Code:      "dead_letters_blocked",
		Critical:  true,
		After:     30 * time.Second,
		OfClients: true,
		Title:     "Failed records of {topic} cannot be written to their dead-letter topic",
		Advice: "Create or undelete the topic that the detail names, or remove the other cause that it gives. " +
			"The records are kept until then.",
	}
	DeadLettersDenied = DeadLettersBlocked.variant("At once, if a group starts without the right to write them",
		"Give its user the right that the detail names.").after(0)
	RestoreFailed = &Kind{
		Code:     "restore_failed",
		Critical: true,
		After:    5 * time.Second,
		Title:    "Node {node} cannot restore the cluster, so it is not ready",
		Advice:   "Remove the cause that the detail gives. The node keeps trying, unless the detail asks for a restart.",
	}
	RestoreWaiting = &Kind{
		Code:      "restore_waiting",
		OfClients: true,
		After:     time.Minute,
		Title:     "A restore on node {node} waits for its data",
		Advice: "Bring back the archive's store, or check the command that sends the backup. " +
			"The restore then continues where it was. After ten minutes without the store, it fails and must start over.",
	}
	ArchiveRefused = &Kind{
		Code:     "archive_refused",
		Critical: true,
		Title:    "The archive's store on node {node} lacks this cluster's label",
		Advice:   "Mount the store, or give this cluster one of its own. If it is new, label it with `stele archive init`.",
	}
	ArchiveReplaced = &Kind{
		Code:     "archive_replaced",
		Critical: true,
		Title:    "Node {node} has old data: another cluster has replaced this one",
		Advice: "To continue with the other cluster's data, stop all nodes, and start them as the detail says. " +
			"To give it up, run `stele archive reinstate -discard HISTORY`, as the detail names it. Until then, nothing is archived.",
	}
	ArchiveAmbiguous = &Kind{
		Code:     "archive_ambiguous",
		Critical: true,
		Title:    "The archive has a history that this cluster does not continue",
		Advice: "If that history has the right data, empty all data directories and start with " +
			"`-restore-archive HISTORY@latest`. Remove the wrong one with `stele archive delete`.",
	}
	CertificateExpiring = &Kind{
		Code:      "certificate_expiring",
		OfClients: true,
		Title:     "A certificate of node {node} expires soon",
		Advice:    "Renew the certificate that the detail names, as with `stele cert renew`, and copy it to the node.",
	}
	CertificateExpired = &Kind{
		Code:      "certificate_expired",
		Critical:  true,
		OfClients: true,
		Title:     "A certificate of node {node} has expired",
		Advice: "Renew the certificate that the detail names, as with `stele cert renew`, and copy it to the node. " +
			"Until then, new connections fail.",
	}
	CredentialsInvalid = &Kind{
		Code:      "credentials_invalid",
		OfClients: true,
		Title:     "Node {node} cannot reload its certificates or secrets",
		Advice: "Remove the cause that the detail or the node's log gives. " +
			"The node uses the last valid credentials, and cannot restart until then.",
	}
	NodeUnauthenticated = &Kind{
		Code:  "node_unauthenticated",
		Title: "Node {node} admits anyone at a public address",
		Advice: "Stop all nodes and clients, and start them with TLS or a secret (`-cert-dir` or `-secret-file`). " +
			"If a firewall guards the port, use `-accept-problems node_unauthenticated` instead.",
	}
	RulesInvalid = &Kind{
		Code:   "rules_invalid",
		Title:  "The rules file of node {node} is invalid",
		Advice: "Correct the line that the detail names. The node uses the last valid rules, and cannot restart until then.",
	}
	RulesIneffective = &Kind{
		Code:   "rules_ineffective",
		Title:  "The rules file of node {node} has rules that match nothing",
		Advice: "Correct or remove the lines that the detail names. `stele rules check -rules-file FILE` quotes each mistake.",
	}
)

// Kinds lists every kind, in the order of the manual.
var Kinds = []*Kind{
	NoReadyNode,
	NodeDown,
	NodeNotReady,
	NodeDegraded,
	NodeOutdated,
	NodeCrashing,
	DiskLow,
	DiskFull,
	NoRoomForCopies,
	NoRoomInZone,
	UpgradeUnfinished,
	DecommissionStuck,
	StopWaiting,
	RolloutHalted,
	InSyncStalled,
	DisposalPending,
	ZoneIndispensable,
	JoinRefused,
	NodeCloned,
	ClusterNotFound,
	ClusterDuplicated,
	DiscoveryFailing,
	MetadataSplit,
	KafkaCrowded,
	PartitionsLost,
	PartitionsOffline,
	PartitionsUnreported,
	PartitionsUnderReplicated,
	PartitionsImpaired,
	PartitionsLagging,
	ReplicationStalled,
	PartitionsEndangered,
	StoreUnavailable,
	StoreCongested,
	MoveStuck,
	RetentionHeld,
	CleanupFailing,
	RemovalFailing,
	ExpiryLate,
	ErasureLate,
	DeliveryFailing,
	ScheduledDiscarded,
	AttachmentLost,
	MachineStopped,
	SnapshotUnreadable,
	MessageIDsCrowded,
	MessageIDsOverBudget,
	DataQuarantined,
	ArchiveBehind,
	ArchiveBlocked,
	ArchiveUnprotected,
	ArchiveDamaged,
	ArchiveShared,
	ArchiveStoreDiffers,
	ArchiveStoreUnusable,
	ArchiveStoreDown,
	ArchiveUpkeep,
	ArchiveBreak,
	SetupWaiting,
	SettingsUnapplied,
	DeclarationReplaced,
	DelayShortened,
	WorkerFailing,
	HandleStale,
	RecordFailing,
	ConsumerHung,
	PartitionBlocked,
	RecurrenceUnknown,
	JobsWaiting,
	JobsFailing,
	HandlerHung,
	GroupDeadLettering,
	GroupLosingRecords,
	ConsumersCrashing,
	GroupNotCommitting,
	CallsFailing,
	Overloaded,
	RecordsDropped,
	CallbackFailing,
	RecurringJobOrphaned,
	RecurringJobFailing,
	RecurringJobHung,
	RecurringRuleOdd,
	DeadLettersWaiting,
	DeadLettersBlocked,
	RestoreFailed,
	RestoreWaiting,
	ArchiveRefused,
	ArchiveReplaced,
	ArchiveAmbiguous,
	CertificateExpiring,
	CertificateExpired,
	CredentialsInvalid,
	NodeUnauthenticated,
	RulesInvalid,
	RulesIneffective,
}

// variants lists the kinds that share the code of one in Kinds.
var variants = []*Kind{
	NodeReplaced,
	NodeDisposable,
	TurnWaiting,
	HaltedByStore,
	HaltedByRestarts,
	HaltedBySoleMember,
	ClusterLost,
	RecurringJobsWaiting,
	JobsTimingOut,
	KafkaNotCommitting,
	DeadLettersLeft,
	DeadLettersDenied,
}
