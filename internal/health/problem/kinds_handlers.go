package problem

// Problems of handlers during an upgrade.
var (
	HandlerNeedsUpgrade = &Kind{
		Code:      "handler_needs_upgrade",
		OfClients: true,
		Title:     "Records of {topic} wait on node {node}, because their handler needs a newer cluster version",
		Advice: "Finish the upgrade of the members that the detail names, and restart those that have `MaxVersion` without it. " +
			"The records lose no attempt meanwhile. The problem ends ten minutes after the last one has waited.",
	}
	OldWorkerRefused = &Kind{
		Code:  "old_worker_refused",
		Title: "The store {topic} refuses the handlers of a client of release 0.14.0",
		Advice: "Upgrade the clients that run `Store.Worker` or `Store.Consumer`, because they would repeat jobs that newer ones have done. " +
			"Then redrive the jobs that have become dead letters meanwhile. The problem ends ten minutes after the last refusal.",
	}
)
