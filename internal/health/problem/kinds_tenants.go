package problem

import "time"

// Problems of queues with tenants, priorities, order or limits.
var (
	QueueSettingsAwaited = &Kind{
		Code:      "queue_settings_awaited",
		After:     10 * time.Second,
		OfClients: true,
		Title:     "Node {node} takes no jobs of queue {queue} of {topic}, because their declared order or limits do not apply yet",
		Advice: "Finish the upgrade of the members that the detail names, and restart those that have `MaxVersion` without it. " +
			"If the detail shows that a client may not alter the queue, set its values with `stele queue configure -topic {topic} -name {queue}`.",
	}
	TenantPaused = &Kind{
		Code:  "tenant_paused",
		Title: "A paused tenant of queue {queue} keeps {topic} from freeing disk space",
		Advice: "Find the tenant with `stele queue tenants -topic {topic} -name {queue}`. " +
			"Then run `stele queue resume` or `stele queue cancel` with `-tenant` and its name.",
	}
	JobHoldsLog = &Kind{
		Code:  "job_holds_log",
		After: 10 * time.Minute,
		Title: "A job that waits in queue {queue} keeps {topic} from deleting the finished jobs after it",
		Advice: "Run `stele queue explain -topic {topic} -name {queue}` with `-offset` and the job's offset from the detail. " +
			"Then raise the limit that it names, or retry or cancel the job that has its key.",
	}
	BacklogTooLarge = &Kind{
		Code:  "backlog_too_large",
		After: time.Minute,
		Title: "The backlog of queue {queue} of {topic} is near the size beyond which later jobs get no turns",
		Advice: "Find the cause with `stele queue tenants -topic {topic} -name {queue}`. Resume that tenant, raise its limits, " +
			"add workers or cancel its jobs. If the detail shows that memory is short, you can also raise `MemoryBytes` on the members.",
	}
	QueueHasPartitions = &Kind{
		Code:     "queue_has_partitions",
		Critical: true,
		Title:    "Queue {queue} has tenants, priorities, order or limits, but {topic} has got further partitions",
		Advice: "Remove those settings with `stele queue configure -topic {topic} -name {queue}`, so that the jobs in all partitions run. " +
			"To keep the settings, move the queue to a new topic with one partition.",
	}
)
