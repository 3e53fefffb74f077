package problem

import "time"

// Problems with the archive and restores.
var (
	ArchiveBehind = &Kind{
		Code:  "archive_behind",
		Title: "The archive is behind, so recent writes are not backed up",
		Advice: "Run `stele archive status`, and fix the cause that it shows. " +
			"If you turned archiving off on purpose, run `stele archive disable`.",
	}
	ArchiveBlocked = &Kind{
		Code:     "archive_blocked",
		Critical: true,
		Title:    "Topic {topic} keeps all topics from being archived",
		Advice: "Start the nodes that `stele partitions -topic {topic} -local` lists. " +
			"If their disks are lost, follow the advice of `partitions_offline`. " +
			"If you can afford to lose the topic, delete it, or restart the nodes with `-archive-exclude {topic}`.",
	}
	ArchiveUnprotected = &Kind{
		Code:  "archive_unprotected",
		Title: "The archive has no restore point of this cluster yet",
		Advice: "Wait for the first full backup. `stele archive sync` returns when that backup is written. " +
			"Until then, new writes cannot be restored.",
	}
	ArchiveDamaged = &Kind{
		Code:     "archive_damaged",
		Critical: true,
		Title:    "The archive is damaged until a new full backup is written",
		Advice: "The cluster writes a new full backup by itself, and `stele archive status` shows whether that fails. " +
			"Find out what changed the archive's files, such as a bucket's lifecycle rule or a bad disk.",
	}
	ArchiveShared = &Kind{
		Code:     "archive_shared",
		Critical: true,
		Title:    "Another cluster has written to the archive location",
		Advice: "Each cluster writes its own series of restore points. " +
			"First find out which series has the right data, with `stele archive histories` and `stele archive read`. " +
			"It may be the other cluster's series. " +
			"Stop the wrong cluster or give it an archive location of its own, and only then delete its series. " +
			"Until then, a restore must name the right series.",
	}
	ArchiveStoreDiffers = &Kind{
		Code:     "archive_store_differs",
		Critical: true,
		Title:    "The archive location on node {node} lacks the latest restore point",
		Advice: "Give all nodes the same archive location. If it is a shared directory, check that it is mounted. " +
			"If the location that had the restore point is lost, run `stele archive disable`, " +
			"and the cluster starts a new series of restore points.",
	}
	ArchiveStoreUnusable = &Kind{
		Code:     "archive_store_unusable",
		Critical: true,
		Title:    "The archive location refuses node {node}",
		Advice: "Waiting will not help. Check that the bucket exists, that the node may create, read, list and delete objects, " +
			"and that the location supports conditional writes or hard links.",
	}
	ArchiveStoreDown = &Kind{
		Code:  "archive_store_down",
		After: time.Minute,
		Title: "Node {node} cannot reach the archive location",
		Advice: "Repair the bucket or directory that holds the archive, or this node's network or mount. " +
			"Until then, the node cannot write the archive.",
	}
	ArchiveUpkeep = &Kind{
		Code:   "archive_upkeep",
		Title:  "The archive needs attention",
		Advice: "Fix the cause shown in the detail. While full backups or deletions fail, the archive keeps growing.",
	}
	ArchiveBreak = &Kind{
		Code:  "archive_break",
		Title: "The archive has missed records or had to start over within the last day",
		Advice: "The detail says what happened. " +
			"Check with `stele archive histories` and `stele archive verify` that the restore points you need are there.",
	}
	ArchiveRefused = &Kind{
		Code:     "archive_refused",
		Critical: true,
		Title:    "The archive location on node {node} lacks this cluster's label",
		Advice: "Check that the archive location is mounted. " +
			"If it belongs to another cluster, give this cluster a location of its own. " +
			"If it is new, label it with `stele archive init`.",
	}
	ArchiveReplaced = &Kind{
		Code:     "archive_replaced",
		Critical: true,
		Title:    "Node {node} has old data: another cluster has replaced this one",
		Advice: "To continue with the other cluster's data, stop all nodes, and start them as the detail says. " +
			"To keep this cluster's data and give up the other cluster's data, " +
			"run `stele archive reinstate -discard HISTORY` with the series named in the detail. " +
			"Until then, nothing is archived.",
	}
	ArchiveAmbiguous = &Kind{
		Code:     "archive_ambiguous",
		Critical: true,
		Title:    "The archive has a series of restore points that this cluster does not continue",
		Advice: "If the series named in the detail has the right data, " +
			"empty all data directories and start the nodes with `-restore-archive HISTORY@latest`. " +
			"Remove the series that has the wrong data with `stele archive delete`.",
	}
	RestoreFailed = &Kind{
		Code:     "restore_failed",
		Critical: true,
		After:    5 * time.Second,
		Title:    "Node {node} cannot restore the cluster, so it is not ready",
		Advice:   "Fix the cause shown in the detail. The node keeps trying, unless the detail asks for a restart.",
	}
	RestoreWaiting = &Kind{
		Code:      "restore_waiting",
		OfClients: true,
		After:     time.Minute,
		Title:     "A restore on node {node} waits for its data",
		Advice: "Make the archive location reachable again, or check the command that sends the backup. " +
			"The restore then continues where it stopped. " +
			"After ten minutes without it, the restore fails and must start over.",
	}
)
