package problem

import "time"

// Problems with consumer groups.
var (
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
		Advice: "Fix the cause shown in the detail. If retention has removed the records, " +
			"run `stele group seek -group {group} -topic {topic} -partition {partition} -to start`. " +
			"If compaction has removed tombstones, first discard the state that the consumers have built from the partition.",
	}
	GroupDeadLettering = &Kind{
		Code:      "group_dead_lettering",
		Critical:  true,
		After:     10 * time.Minute,
		OfClients: true,
		Title:     "Group {group} on node {node} sends all records of {topic} to its dead-letter topic",
		Advice: "Fix the cause shown in the detail. To handle the records again, move the group back with `stele group seek`. " +
			"The problem ends with the next success, or ten minutes after the last dead letter.",
	}
	GroupLosingRecords = &Kind{
		Code:  "group_losing_records",
		After: 5 * time.Minute,
		Title: "Group {group} has no members, and records of {topic} were removed before it read them",
		Advice: "Start the group's consumers with `SkipRemoved`, " +
			"or first move the group past the removed records in each affected partition, as shown in the detail. " +
			"If the group is no longer used, run `stele group delete -group {group}`.",
	}
	GroupsCrowded = &Kind{
		Code:  "groups_crowded",
		Title: "The cluster is close to its limit of stored offsets, and will then refuse new consumer groups",
		Advice: "Offsets never expire, so delete the groups that are no longer used. " +
			"`stele group prune -match '*' -unused-for 24h -dry-run -timeout 5m` shows those that have not been used for a day. " +
			"Adjust the pattern and the time until they leave out the groups that are only stopped, and then run the command without `-dry-run`.",
	}
	ConsumersCrashing = &Kind{
		Code:     "consumers_crashing",
		Critical: true,
		After:    10 * time.Minute,
		Title:    "The members of group {group} keep dying or leaving at offset {offset} of partition {partition} of {topic}",
		Advice: "Look for the cause in the consumers' logs, and fix the handler. " +
			"A group with a dead-letter topic gives up the record that triggers it. Otherwise that record is at this offset or shortly after. " +
			"To skip the record at this offset, " +
			"run `stele group skip -group {group} -topic {topic} -partition {partition} -offset {offset}`.",
	}
	GroupNotCommitting = &Kind{
		Code:      "group_not_committing",
		After:     time.Hour, // as long as a handler may take
		OfClients: true,
		Title:     "Group {group} has members, but commits nothing in partition {partition} of {topic}",
		Advice: "Make the loop that calls `Poll` commit the records that it has handled, or set `AutoCommit`. " +
			"Check whether the loop ignores errors. Until it commits, a restart delivers all uncommitted records again.",
	}
	KafkaNotCommitting = GroupNotCommitting.variant("For Kafka consumers (listed five minutes after retention has passed their offset)",
		"Resume or repair the consumers, and make them commit. If they keep their offsets elsewhere, accept this problem.").after(5 * time.Minute)
)

// Problems with queues and dead letters.
var (
	JobsWaiting = &Kind{
		Code:  "jobs_waiting",
		After: 5 * time.Minute,
		Title: "No worker takes the jobs of queue {queue} of {topic}",
		Advice: "Start a worker. If the queue is no longer used, stop the code that adds its jobs, " +
			"and run `stele queue delete -topic {topic} -name {queue} -drop-jobs`.",
	}
	RecurringJobsWaiting = JobsWaiting.variant("For a recurring job",
		"Start a worker. If the job was removed from the code, run `stele schedule cancel -store {scheduler} -id {queue}`, "+
			"and then `stele queue delete -topic {topic} -name {queue} -drop-jobs`.")
	JobsFailing = &Kind{
		Code:     "jobs_failing",
		Critical: true,
		After:    10 * time.Minute,
		Title:    "No job of queue {queue} of {topic} succeeds",
		Advice: "Fix the cause shown in the detail. " +
			"`stele queue jobs -topic {topic} -name {queue} -state delayed` lists the failed jobs with their errors. " +
			"Once the cause is fixed, `stele queue retry -topic {topic} -name {queue}` retries them without waiting. " +
			"`stele queue cancel` drops a job that can never succeed. The problem ends when a job succeeds.",
	}
	JobsTimingOut = JobsFailing.variant("If a job has timed out (listed after seven minutes)",
		"Repair whatever the handler is waiting for, or raise the queue's `Timeout`. The problem ends when a job succeeds.").after(7 * time.Minute)
	DeadLettersWaiting = &Kind{
		Code:  "dead_letters_waiting",
		Title: "Queue {queue} of {topic} has dead letters",
		Advice: "Dead letters are jobs that were rejected or ran out of attempts. " +
			"See why with `stele queue dead-letters -topic {topic} -name {queue}`. " +
			"Then send them back to the queue with `stele queue redrive -topic {topic} -name {queue}`, " +
			"or drop them with `stele queue discard`. " +
			"A letter still waits after a worker or consumer of the dead-letter topic has finished it, " +
			"so such a handler must call `DiscardLetter` on the queue {queue}, with the letter's offset.",
	}
	DeadLettersLeft = DeadLettersWaiting.variant("If the dead letters are in the queue's former dead-letter topic",
		"Switch the queue to its former dead-letter topic, as shown in the detail. "+
			"Run `stele queue redrive -topic {topic} -name {queue}`, or discard the dead letters. Then switch the queue back.")
	DeadLettersBlocked = &Kind{
		Code:      "dead_letters_blocked",
		Critical:  true,
		After:     30 * time.Second,
		OfClients: true,
		Title:     "Failed records of {topic} cannot be written to their dead-letter topic",
		Advice: "If the dead-letter topic is missing, create or undelete it. Otherwise, fix the cause shown in the detail. " +
			"The records are kept until then.",
	}
	DeadLettersDenied = DeadLettersBlocked.variant("If a group starts without permission to write dead letters (listed at once)",
		"Give the consumer's user the permission named in the detail.").after(0)
)

// Problems with schedules and recurring jobs.
var (
	ScheduledTopicDeleted = &Kind{
		Code:  "scheduled_topic_deleted",
		Title: "Records of a scheduler or key-value store wait for topic {topic}, which was deleted",
		Advice: "During the topic's grace period, run `stele undelete -topic {topic}`. " +
			"After that, restore the topic from a backup, or create it again and run the command in the detail, " +
			"because a new topic does not receive the records by itself. That command needs cluster version 13. " +
			"From an hour after the permanent deletion, each record is discarded when it is due. " +
			"If the records are no longer needed, cancel them with `stele schedule cancel`, and add `-kv` for a key-value store.",
	}
	// A replica may learn of a record before it learns of the record's new topic.
	ScheduledTopicUnknown = ScheduledTopicDeleted.variant("If the cluster does not know the topic, as after a partial restore (listed after a minute)",
		"Restore the topic too, or run the command in the detail with the name of the topic that should receive the records. "+
			"That command needs cluster version 13.",
	).after(time.Minute)
	ScheduledDiscarded = &Kind{
		Code:  "scheduled_discarded",
		Title: "Records of a scheduler or key-value store are discarded, because topic {topic} was deleted",
		Advice: "The discarded records are lost, but the keys that were committed with them remain. " +
			"To save or cancel the records that still wait, follow the advice of `scheduled_topic_deleted`. " +
			"The problem ends ten minutes after the last discarded record.",
	}
	RecurrenceUnknown = &Kind{
		Code:  "recurrence_unknown",
		After: time.Minute,
		Title: "Node {node} cannot compute when a recurring record of {topic} is next due",
		Advice: "Give the node a time zone database, for example by importing `time/tzdata`, or cancel the recurring record. " +
			"Until then the record waits, unless another replica knows its time zone.",
	}
	RecurringJobOrphaned = &Kind{
		Code:  "recurring_job_orphaned",
		After: time.Minute,
		Title: "Recurring job {job} is still scheduled, but {topic} has no queue",
		Advice: "Start the program that defines the job. " +
			"If the job was removed from the code, run `stele schedule cancel -store {scheduler} -id {queue}`.",
	}
	RecurringJobFailing = &Kind{
		Code:      "recurring_job_failing",
		After:     5 * time.Minute,
		OfClients: true,
		Title:     "Recurring job {job} keeps failing",
		Advice: "Fix the cause shown in the detail, or raise the job's timeout. The problem ends when a run succeeds. " +
			"To try now, run `stele recurring run -name {job}`.",
	}
	RecurringJobHung = &Kind{
		Code:      "recurring_job_hung",
		Critical:  true,
		After:     time.Minute,
		OfClients: true,
		Title:     "A run of recurring job {job} on node {node} does not end, and blocks the next run",
		Advice:    "Restart that node, and make the handler return when its context ends.",
	}
	RecurringRuleOdd = &Kind{
		Code:  "recurring_rule_odd",
		Title: "A recurring record of {topic} does not repeat as its rule suggests",
		Advice: "Make the change proposed in the detail, either in the program that schedules the record, " +
			"or with `stele schedule add` and `stele schedule cancel`.",
	}
)
