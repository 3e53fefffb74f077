package problem

import "time"

// Problems with disk space and cleanup.
var (
	DiskLow = &Kind{
		Code:  "disk_low",
		After: time.Minute,
		Title: "Node {node} is running out of disk space",
		Advice: "Free or add disk space, add a node in the same zone, or remove data. The detail names what takes the most space, " +
			"and the commands that remove it. A size limit frees only whole segments, so check it with `-dry-run`.",
	}
	DiskFull = &Kind{
		Code:     "disk_full",
		Critical: true,
		Title:    "The disk of node {node} is full, so the node rejects writes",
		Advice: DiskLow.Advice +
			" Writes resume within a minute. Trimming and retention do not free a follower that has already fallen behind on a full disk, " +
			"but more space or a new node does. If trims and moves of a partition time out, " +
			"stop the node that leads the partition, wait until another leader is elected, and restart the node with its disk.",
	}
	NoRoomForCopies = &Kind{
		Code:  "no_room_for_copies",
		Title: "Replicas cannot be rebuilt or moved, because no disk has room for them",
		Advice: "Add the amount of disk space shown in the detail, start the nodes that are down, " +
			"or remove records with `stele configure`, `trim` or `delete`. Until then, do not stop any more nodes.",
	}
	NoRoomInZone = &Kind{
		Code:  "no_room_in_zone",
		After: time.Minute,
		Title: "Replicas share a zone because another zone has no room, so the loss of one zone can stop their partitions",
		Advice: "Add the amount of disk space shown in the detail, or remove records with `stele configure`, `trim` or `delete`. " +
			"The cluster then spreads the replicas over the zones again.",
	}
	RetentionHeld = &Kind{
		Code:  "retention_held",
		After: time.Minute,
		Title: "Topic {topic} must keep records that its retention would remove",
		Advice: "The detail names the queue, child topic or backup that still needs the records. Let it catch up, or remove it. " +
			"`stele queues` and `stele attachments -topic {topic}` show how far behind the queues and child topics are.",
	}
	CleanupFailing = &Kind{
		Code:   "cleanup_failing",
		After:  time.Minute,
		Title:  "Retention, compaction or snapshots of {topic} keep failing",
		Advice: "Fix the cause shown in the detail. Until then, the topic keeps growing on disk.",
	}
	RemovalFailing = &Kind{
		Code:  "removal_failing",
		After: time.Minute,
		Title: "Node {node} cannot remove files that it no longer needs",
		Advice: "Fix the cause shown in the detail, such as wrong permissions. The node keeps trying. " +
			"Until it succeeds, the files use disk space and still contain the deleted records.",
	}
	ErasureLate = &Kind{
		Code:  "erasure_late",
		After: time.Minute,
		Title: "Deleted data may stay on disk for longer than EraseWithin allows",
		Advice: "Fix the cause shown in the detail, such as a full disk or a queue that still needs the records. " +
			"Give all members the same `-erase-within`. " +
			"The old data of a state machine is erased only while a member has that state machine open.",
	}
	VerificationOverdue = &Kind{
		Code:  "verification_overdue",
		Title: "Node {node} does not finish checking its logs for corruption",
		Advice: "Raise `VerifyBytesPerSecond` above the rate at which the node is written, and restart the node. " +
			"If the rate is already higher, check the disk.",
	}
	DataQuarantined = &Kind{
		Code:  "data_quarantined",
		Title: "Node {node} has data in quarantine that needs a decision",
		Advice: "The node has kept data that it may no longer serve. " +
			"Run `stele quarantine list` against that node, and save what you need with `stele quarantine restore`. " +
			"Then delete the data with `stele quarantine reclaim`. " +
			"If that command refuses, stop the node and run the command again with `-dir` and `-yes`.",
	}
)

// regainMajority is the advice for offline partitions whose data is needed.
const regainMajority = "Run `stele partitions -topic {topic} -local` to see which nodes hold these partitions. " +
	"Start those nodes, if they still have their disks. " +
	MajorityLost +
	" Force a recovery or restore a backup only if a majority of the disks is lost."

// Problems with partitions.
var (
	PartitionsLost = &Kind{
		Code:     "partitions_lost",
		Critical: true,
		Title:    "Topic {topic} has lost partitions",
		Advice: "No replica of these partitions survived a forced recovery. " +
			"Run `stele delete -topic {topic} -drop-jobs`, and restore the topic from a backup.",
	}
	PartitionsOffline = &Kind{
		Code:     "partitions_offline",
		Critical: true,
		Title:    "Topic {topic} has partitions without a leader or a majority",
		Advice: regainMajority +
			" If you can do without the whole topic and any unfinished jobs in it, you need no recovery: " +
			"run `stele delete -topic {topic} -grace 0 -drop-jobs`. " +
			"The deletion waits until each lost node has been replaced under its name, or removed as shown in the detail. " +
			"Make sure first that the node has really stopped.",
	}
	SystemTopicOffline = PartitionsOffline.variant("For a system topic, which cannot be deleted", regainMajority)

	PartitionsUnreported = &Kind{
		Code:  "partitions_unreported",
		Title: "Topic {topic} has partitions whose leader has not reported its status",
		Advice: "Ask another node for its list of problems. If that node does not list this problem, " +
			"repair the network between the node that you asked first and the partitions' leader.",
	}
	PartitionsUnderReplicated = &Kind{
		Code:  "partitions_under_replicated",
		Title: "Topic {topic} has partitions with too few live replicas",
		Advice: "Start or replace the nodes that are down, or add a node. " +
			"`stele partitions -topic {topic}` shows which nodes hold the replicas. " +
			"If a running node does not respond, check its network and the MTU of any tunnel.",
	}
	PartitionsImpaired = &Kind{
		Code:   "partitions_impaired",
		Title:  "Topic {topic} has replicas that have failed or are being repaired",
		Advice: "Check the disk of the node named in the detail. If the problem persists, replace that node.",
	}
	PartitionsLagging = &Kind{
		Code:  "partitions_lagging",
		Title: "Topic {topic} has replicas that lag",
		Advice: "If the lagging node is catching up, wait. Otherwise, check its disk and network. " +
			"`stele partitions -topic {topic}` shows which nodes hold the replicas.",
	}
	ReplicationStalled = &Kind{
		Code:     "replication_stalled",
		Critical: true,
		Title:    "Log entries from node {node} do not reach other nodes, although its heartbeats do",
		Advice: "Make sure that the network between the nodes carries large messages. " +
			"Check the MTU of any tunnel, the size limits of proxies and of a custom transport, and the bandwidth. " +
			"Replication then resumes by itself.",
	}
	PartitionsEndangered = &Kind{
		Code:  "partitions_endangered",
		Title: "Topic {topic} has partitions whose majority depends on stopping nodes",
		Advice: "Pause deploys. Keep the stopping nodes and their disks until their replicas have moved to other nodes. " +
			"Add nodes if too few would remain.",
	}
	MoveStuck = &Kind{
		Code:  "move_stuck",
		Title: "Topic {topic} has replica moves that are stuck",
		Advice: "Start the nodes that hold the affected partitions. " +
			"If they are running, check the disk of the node that receives the copy, and search its log for `log copy failed`. " +
			"Once a partition is able to cancel its stuck move, the cluster plans the move again.",
	}
	CopyOvertaken = &Kind{
		Code:  "copy_overtaken",
		Title: "Node {node} copies a partition of {topic} more slowly than the partition is written",
		Advice: "Write less to the topic, or give this node and the partition's other nodes a faster disk or link. " +
			"If those have capacity to spare, raise `CopyRate` on the nodes to more than the partition's write rate. " +
			"The problem ends a minute after the copy has finished.",
	}
)

// Problems with stores and state machines.
var (
	StoreUnavailable = &Kind{
		Code:     "store_unavailable",
		Critical: true,
		Title:    "No node serves the store {topic}",
		Advice: "If a node is still loading the store, wait, and pause deploys and restarts until it has finished. " +
			"If the store has stopped on a node, follow the advice of `machine_stopped`.",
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
		Advice: "If many keys have expired at once, wait. Otherwise, write fewer keys with a TTL, " +
			"or fix the cause shown in another problem, such as a full disk or nodes that are down.",
	}
	TransactionRepeating = &Kind{
		Code:      "transaction_repeating",
		OfClients: true,
		Title:     "A transaction of {topic} on node {node} keeps running its function again",
		Advice: "The key in the detail changes before the function ends. Move slow work, such as a call to another service, " +
			"out of the function. Change a busy number with `kv.Add` and without reading it, and read with `kv.Outside` what the " +
			"commit does not depend on. The problem ends ten minutes after the last such conflict.",
	}
	MachineStopped = &Kind{
		Code:      "machine_stopped",
		OfClients: true,
		Title:     "The store or state machine {topic} has stopped on node {node}",
		Advice:    "Fix the cause shown in the detail, and restart the node.",
	}
	SnapshotUnreadable = &Kind{
		Code:      "snapshot_unreadable",
		OfClients: true,
		Title:     "Node {node} could not restore a snapshot of {topic}, and rebuilt the state without it",
		Advice: "Roll back the build that wrote the snapshot, or deploy a build that can read the snapshot to every node. " +
			"The node replaces the snapshot, and the problem ends after ten minutes.",
	}
)
