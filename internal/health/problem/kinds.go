package problem

// MajorityLost precedes all advice to stop nodes after the loss of a majority. It does not depend on which
// members are disposable, because a node that waits to join cannot know that.
const MajorityLost = "Pause deploys and autoscaling, and do not stop a disposable node: its disk may hold the last copy of your data. " +
	"If a new release crashes, restart the old image in place, on the same disks. " +
	"\"A fleet without a majority\" in docs/fleet.md says how to save such disks and recover from them."

// Kinds lists every kind, in the order of the manual.
var Kinds = allKinds()

func allKinds() (all []*Kind) {
	for _, s := range sections {
		all = append(all, s.kinds...)
	}
	return all
}

// sections groups the kinds under their headings in the manual.
var sections = []struct {
	heading string
	kinds   []*Kind
}{
	{heading: "Nodes", kinds: []*Kind{
		NoReadyNode,
		NodeDown,
		NodeNotReady,
		NodeDegraded,
		NodeCrashing,
		KafkaCrowded,
	}},
	{heading: "Disk space and cleanup", kinds: []*Kind{
		DiskLow,
		DiskFull,
		NoRoomForCopies,
		NoRoomInZone,
		RetentionHeld,
		CleanupFailing,
		RemovalFailing,
		ErasureLate,
		VerificationOverdue,
		DataQuarantined,
	}},
	{heading: "Membership and deploys", kinds: []*Kind{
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
	}},
	{heading: "Partitions", kinds: []*Kind{
		PartitionsLost,
		PartitionsOffline,
		PartitionsUnreported,
		PartitionsUnderReplicated,
		PartitionsImpaired,
		PartitionsLagging,
		ReplicationStalled,
		PartitionsEndangered,
		MoveStuck,
		CopyOvertaken,
	}},
	{heading: "Stores and state machines", kinds: []*Kind{
		StoreUnavailable,
		StoreCongested,
		ExpiryLate,
		TransactionRepeating,
		MachineStopped,
		SnapshotUnreadable,
	}},
	{heading: "Writes and deliveries", kinds: []*Kind{
		CallsFailing,
		Overloaded,
		RecordsDropped,
		MessageIDsCrowded,
		MessageIDsOverBudget,
		DeliveryFailing,
		AttachmentLost,
		MirrorStalled,
		MirrorRefused,
		MirrorSourcesStopped,
	}},
	{heading: "The application", kinds: []*Kind{
		SetupWaiting,
		SetupSlow,
		SettingsUnapplied,
		DeclarationReplaced,
		WorkerFailing,
		HandleStale,
		HandlerHung,
		CallbackFailing,
		DelayShortened,
		HandlerNeedsUpgrade,
		OldWorkerRefused,
	}},
	{heading: "Consumer groups", kinds: []*Kind{
		RecordFailing,
		ConsumerHung,
		PartitionBlocked,
		GroupDeadLettering,
		GroupLosingRecords,
		ConsumersCrashing,
		GroupNotCommitting,
		GroupsCrowded,
	}},
	{heading: "Queues and dead letters", kinds: []*Kind{
		JobsWaiting,
		JobsFailing,
		QueueSettingsAwaited,
		TenantPaused,
		JobHoldsLog,
		BacklogTooLarge,
		QueueHasPartitions,
		DeadLettersWaiting,
		DeadLettersBlocked,
	}},
	{heading: "Schedules and recurring jobs", kinds: []*Kind{
		ScheduledTopicDeleted,
		ScheduledDiscarded,
		RecurrenceUnknown,
		RecurringJobOrphaned,
		RecurringJobFailing,
		RecurringJobHung,
		RecurringRuleOdd,
	}},
	{heading: "The archive and restores", kinds: []*Kind{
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
		ArchiveRefused,
		ArchiveReplaced,
		ArchiveAmbiguous,
		RestoreFailed,
		RestoreWaiting,
	}},
	{heading: "Security", kinds: []*Kind{
		CertificateExpiring,
		CertificateExpired,
		CredentialsInvalid,
		KeyringQuoted,
		NodeUnauthenticated,
		RulesInvalid,
		RulesIneffective,
	}},
}
