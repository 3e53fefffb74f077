package problem

import "time"

// Problems with writes and deliveries.
var (
	CallsFailing = &Kind{
		Code:      "calls_failing",
		Critical:  true,
		After:     2 * time.Minute,
		OfClients: true,
		Title:     "All calls of the program on node {node} to {topic} are refused",
		Advice: "Fix the cause shown in the detail. " +
			"If the topic was deleted by mistake, run `stele undelete -topic {topic}` or restore the topic from a backup. " +
			"The problem ends with the next successful call, or ten minutes after the last call.",
	}
	Overloaded = &Kind{
		Code:      "overloaded",
		After:     time.Minute,
		OfClients: true,
		Title:     "The program on node {node} writes more than the cluster can take",
		Advice: "Write less, or add capacity: faster disks, a faster link, or more nodes and partitions. " +
			"The detail names what is overloaded. " +
			"Calls that were rejected as overloaded had no effect, and can be repeated later.",
	}
	RecordsDropped = &Kind{
		Code:      "records_dropped",
		OfClients: true,
		Title:     "Records that node {node} produces to {topic} fail, and the program is not notified",
		Advice: "Fix the cause shown in the detail. " +
			"If the cause is the context of a request, which had ended or had too short a deadline, pass `context.WithoutCancel(ctx)`. " +
			"To be notified of each failure, give `ProduceAsync` a callback and use `AcksQuorum`. " +
			"The problem ends ten minutes after the last failure.",
	}
	MessageIDsCrowded = &Kind{
		Code:  "message_ids_crowded",
		Title: "Topic {topic} is close to its limit of remembered message IDs",
		Advice: "Shorten the topic's deduplication window with `stele configure`, which drops older IDs at the next write. " +
			"Alternatively, add partitions with `stele resize`.",
	}
	MessageIDsOverBudget = &Kind{
		Code:  "message_ids_over_budget",
		After: time.Minute,
		Title: "Message IDs take too much memory on node {node}",
		Advice: "Use `stele configure` to shorten the deduplication window of the topic named in the detail. " +
			"Each partition frees the memory at its next `ProduceOnce`. " +
			"Alternatively, give the node more memory and raise `MemoryBytes`. More partitions do not help.",
	}
	DeliveryFailing = &Kind{
		Code:  "delivery_failing",
		After: time.Minute,
		Title: "Node {node} cannot deliver records to topic {topic}",
		Advice: "Fix the cause shown in the detail. The records are kept until then. " +
			"Only the disk limits how many wait in a key-value store or scheduler, and `stele stores` counts them. " +
			"If the topic was deleted by mistake, run `stele undelete -topic {topic}`, or restore it if that is too late.",
	}
	AttachmentLost = &Kind{
		Code:  "attachment_lost",
		Title: "Topic {topic} is no longer attached to its parent, because only one of the two was restored",
		Advice: "Run `stele attach -child {topic}` with the parent and delay shown in the detail. " +
			"Records that the parent received before you attach the child are not copied. " +
			"If you do nothing, the problem ends a day after the original topic was deleted.",
	}
)

// Problems with the application.
var (
	SetupWaiting = &Kind{
		Code:      "setup_waiting",
		Critical:  true,
		After:     time.Minute,
		OfClients: true,
		Title:     "The application cannot start on node {node}",
		Advice: "Fix the cause shown in the detail. " +
			"For example, start the nodes that are down, finish the upgrade, or undelete the topic. " +
			"The service retries its setup by itself.",
	}
	SetupSlow = &Kind{
		Code:      "setup_slow", // a warning, because nothing distinguishes a setup that hangs from a long one
		After:     time.Minute,
		OfClients: true,
		Title:     "The application's setup has not returned on node {node}",
		Advice: "If setup has this much work to do, wait for it. " +
			"Otherwise repair whatever it is waiting for, or go back to the previous build. " +
			"Do not deploy this build to further nodes meanwhile.",
	}
	SettingsUnapplied = &Kind{
		Code:      "settings_unapplied",
		After:     time.Minute,
		OfClients: true,
		Title:     "The program on node {node} declares settings for {topic} that it is not allowed to apply",
		Advice: "Make the change shown in the detail with `stele configure`, `resize`, `delay` or `queue configure`, " +
			"or correct the settings in the program.",
	}
	DeclarationReplaced = &Kind{
		Code:      "declaration_replaced",
		After:     10 * time.Minute, // builds differ during a deploy
		OfClients: true,
		Title:     "The settings of {topic} no longer match what the program on node {node} declares",
		Advice: "If another build declares different settings, finish or roll back its deploy, " +
			"and then restart one process that declares the right settings. " +
			"A client cannot change settings, so if the program is a client, use `stele configure` or `queue configure`. " +
			"If an operator changed the settings, undo the change, update the program, or accept this problem.",
	}
	WorkerFailing = &Kind{
		Code:      "worker_failing",
		Critical:  true,
		After:     30 * time.Second,
		OfClients: true,
		Title:     "Worker {worker} keeps failing on node {node}",
		Advice: "Fix the cause shown in the detail, such as a missing queue, dead-letter topic or permission. " +
			"The worker restarts by itself.",
	}
	HandleStale = &Kind{
		Code:      "handle_stale",
		Critical:  true,
		After:     10 * time.Second,
		OfClients: true,
		Title:     "The program on node {node} still uses a handle that it opened before {topic} was deleted",
		Advice: "Restart the program, so that it opens the topic or store that has this name now. " +
			"For a lease set, first stop all lease holders and advance the set's fencing tokens, as docs/leases.md describes.",
	}
	HandlerHung = &Kind{
		Code:      "handler_hung",
		Critical:  true,
		OfClients: true,
		Title:     "The program's code for {worker} on node {node} does not return",
		Advice: "Repair whatever the code is waiting for, or restart that process. " +
			"If a handler really needs this long, raise its queue's `Timeout` or its consumer's `ProcessTimeout`.",
	}
	CallbackFailing = &Kind{
		Code:      "callback_failing",
		After:     5 * time.Minute,
		OfClients: true,
		Title:     "Every call of {worker} on node {node} panics",
		Advice: "Fix the callback. The node's log has the stack trace. " +
			"The problem ends with the next successful call, or ten minutes after the last panic.",
	}
	DelayShortened = &Kind{
		Code:      "delay_shortened",
		OfClients: true,
		Title:     "A handler on node {node} postpones records of {topic} by more than the maximum delay",
		Advice: "The record is delivered again after 7 days. " +
			"Have the handler postpone the record again until it is due, or use a scheduler. " +
			"The problem ends ten minutes after the last such delay.",
	}
)
