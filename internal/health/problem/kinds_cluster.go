package problem

import "time"

// restartInPlace is the way back from a bad release that deletes no disk.
const restartInPlace = "Restart the old image in place, for example with `kubectl set image pods -l app=stele stele=OLD`."

// Problems with nodes.
var (
	NoReadyNode = &Kind{
		Code:     "no_ready_node",
		Critical: true,
		Title:    "No reachable node is ready",
		Advice: "Start the nodes that are down, if they still have their disks. " +
			MajorityLost +
			" Force a recovery or restore a backup only if a majority of the disks is lost. " +
			"To restore, stop all nodes, empty all data directories, and then start the nodes as docs/recovery.md describes.",
	}
	NodeDown = &Kind{
		Code:  "node_down",
		Title: "Node {node} does not respond",
		Advice: "Start the node, or repair its network. The network must also carry large packets, so check the MTU of any tunnel. " +
			"If the node was restarted with an empty directory and a majority still has the data, wait for it to catch up. " +
			"Only if the node is permanently lost and no new node uses its name, " +
			"add another node and run `stele decommission -name {node} -force`. " +
			"This loses any records that the node stored with Accept and has not delivered.",
	}
	NodeReplaced = NodeDown.variant("If a new node runs under the same name",
		"Wait. The new node {node} takes over, and the cluster then removes the old node. "+
			"Do not decommission the name, because that would remove the new node.")
	NodeDisposable = NodeDown.variant("If the node is disposable",
		"Start the node or a replacement, unless a replacement is already running. "+
			"The cluster rebuilds the node's replicas, and removes the node ten minutes after it died. "+
			"If the node stays longer, `stele decommission -name {node}` removes it or says what still depends on it.")
	NodeNotReady = &Kind{
		Code:   "node_not_ready",
		Title:  "Node {node} is not ready",
		Advice: "A node that is starting or joining becomes ready by itself. Otherwise, fix the cause shown in the detail.",
	}
	NodeDegraded = &Kind{
		Code:  "node_degraded",
		Title: "Node {node} is degraded",
		Advice: "Fix the cause shown in the detail. " +
			"For example, synchronize a wrong clock, repair a broken link, check the disk, or fix a callback that blocks.",
	}
	NodeCrashing = &Kind{
		Code:  "node_crashing",
		After: 10 * time.Minute,
		Title: "Node {node} keeps crashing",
		Advice: "Look for the cause in the node's log or its supervisor's log. " +
			"Typical causes are a lack of memory and a record that crashes its handler. " +
			"`stele groups` and `stele queues` show which work is stuck. " +
			"The problem ends after ten minutes without a crash, or after a clean restart.",
	}
	KafkaCrowded = &Kind{
		Code:  "kafka_crowded",
		Title: "Node {node} refuses Kafka clients, because it has too many connections",
		Advice: "Stop the clients that leak connections, or raise `kafka.Config.MaxConnections`. " +
			"The problem ends ten minutes after the last refusal.",
	}
)

// Problems with membership and deploys.
var (
	UpgradeUnfinished = &Kind{
		Code:   "upgrade_unfinished",
		After:  time.Hour,
		Title:  "Node {node} keeps the cluster at an older cluster version",
		Advice: "Upgrade the node. If it has `MaxVersion` set, restart it without that setting once you no longer need to roll back.",
	}
	DecommissionStuck = &Kind{
		Code:   "decommission_stuck",
		After:  time.Minute,
		Title:  "The decommission of node {node} cannot finish",
		Advice: "Fix the cause shown in the detail. To keep the node instead, run `stele decommission -name {node} -cancel`.",
	}
	StopWaiting = &Kind{
		Code:  "stop_waiting",
		After: 10 * time.Second,
		Title: "Node {node} was told to stop, but the cluster still needs it",
		Advice: "The detail says what the node is waiting for. " +
			"Add a node that can take over its replicas, or fix the other cause shown there. Until then, keep this node's disk. " +
			"Configure deploys to add nodes before they remove any, and add a machine if a new node has nowhere to run.",
	}
	TurnWaiting = StopWaiting.variant("If the node is not disposable (listed after a minute)",
		"Start or repair the nodes named in the detail, and let them catch up. "+
			"A second signal stops this node without waiting, "+
			"but everything listed in the detail is then offline until a node returns.").after(time.Minute)
	RolloutHalted = &Kind{
		Code:  "rollout_halted",
		After: time.Minute,
		Title: "Node {node} halts the deploy, because the next step is not safe",
		Advice: "Do not delete any machine, because the disks of the crashed nodes can bring the offline partitions back. " +
			restartInPlace +
			" If those disks are gone, follow the advice of `partitions_offline`. " +
			"If you accept that problem, the deploy continues and may delete disks.",
	}
	HaltedByStore = RolloutHalted.variant("If a store has failed",
		"The problem `machine_stopped` shows why the store failed. If the new release is the cause, roll back in two steps. "+
			restartInPlace+
			" Then undo the deploy. "+
			"If you accept `machine_stopped` instead, the deploy continues and replaces the nodes that still serve the store.")
	HaltedByRestarts = RolloutHalted.variant("If a member keeps going down",
		"Restart that member in place with an image that works, or repair its network. "+
			"You can delete its machine instead if the member is disposable, no other member is failing, "+
			"and `stele can-stop` allows it.")
	HaltedBySoleMember = RolloutHalted.variant("If the deploy replaces the cluster's only node",
		"Run the command shown in the detail. "+
			"If you meant to grow the cluster instead, start a third node or accept this problem.")
	InSyncStalled = &Kind{
		Code:  "in_sync_stalled",
		After: 10 * time.Minute,
		Title: "Node {node} is not in sync, so a deploy or a rolling restart waits",
		Advice: "Do not stop any other node. If a large partition or store is being copied, wait. " +
			"Otherwise, fix the cause shown in the detail or in another problem, such as a node or disk that hangs.",
	}
	DisposalPending = &Kind{
		Code:  "disposal_pending",
		After: time.Minute,
		Title: "The cluster does not treat node {node} as disposable yet",
		Advice: "Wait for the node to deliver the records that it stored with Accept. " +
			"Until then, stop nodes one at a time, and decommission any node that dies.",
	}
	ZoneIndispensable = &Kind{
		Code:  "zone_indispensable",
		After: time.Minute,
		Title: "The loss of one zone would stop the cluster",
		Advice: "Too many of the nodes that vote on the metadata are in one zone. " +
			"Add nodes in the other zones until those zones have three nodes in total, not counting observers. " +
			"The cluster then spreads the votes by itself.",
	}
	JoinRefused = &Kind{
		Code:  "join_refused",
		Title: "The cluster refuses to let node {node} join",
		Advice: "Fix the cause shown in the detail and restart that node, or stop the node if it should not join. " +
			"The problem ends at most ten minutes after the node's last attempt.",
	}
	NodeCloned = &Kind{
		Code:     "node_cloned",
		Critical: true,
		Title:    "Two processes run as node {node}",
		Advice:   "Stop the process whose data directory is a copy, and delete that directory. The problem ends ten minutes later.",
	}
	ClusterNotFound = &Kind{
		Code:     "cluster_not_found",
		Critical: true,
		Title:    "Node {node} finds no cluster to join",
		Advice: "First check that discovery lists the members, and that they are running and reachable. " +
			"Only if the cluster is new or has lost every disk, run `stele init` or call `Node.Bootstrap`, once. " +
			"The rest of this advice is for a cluster that has lost a majority of its disks. " +
			MajorityLost +
			" Then force a recovery, or restore a backup. To restore, stop all nodes, empty all data directories, " +
			"and create the cluster again as after the loss of every disk.",
	}
	ClusterLost = ClusterNotFound.variant("If a node has seen the cluster before",
		"Start the members that still have their data, and check that they are reachable. If no such member is left, "+
			"stop all nodes, empty all data directories, "+
			"and start the nodes as after the loss of every disk (see docs/recovery.md). "+
			"Include the directories that were empty when their nodes last started.")
	ClusterRefuses = ClusterNotFound.variant("If other nodes respond and refuse it",
		"The detail gives the reason. Unless that ends by itself, correct the setting that it names, "+
			"and start the node again with the same directory. "+
			"If an address is not that of a node of this cluster, remove it from the node's settings or from discovery.")
	JoinsItself = ClusterNotFound.variant("If `Join` leads only to the node itself",
		"List the addresses of running members in `Join`, or a name that resolves to them. "+
			"Only if the cluster is new or has lost every disk, run `stele init` or call `Node.Bootstrap`, once.")
	ClusterDuplicated = &Kind{
		Code:     "cluster_duplicated",
		Critical: true,
		Title:    "Node {node} discovers another cluster with the same name",
		Advice: "New nodes may join either cluster, and the two never merge. " +
			"If you want both clusters, change discovery so that each finds only its own nodes. Otherwise, " +
			"save what you need from the unwanted cluster with `stele backup`, stop all of its nodes, " +
			"and then start them with empty directories.",
	}
	DiscoveryFailing = &Kind{
		Code:   "discovery_failing",
		Title:  "Discovery fails on node {node}",
		Advice: "Fix the cause shown in the detail. Until then, new nodes may not find the cluster.",
		After:  time.Minute,
	}
	MetadataSplit = &Kind{
		Code:     "metadata_split",
		Critical: true,
		Title:    "The voters' copies of the metadata differ and no majority agrees, so no node can join",
		Advice: "Take a backup. " +
			"Then stop the nodes whose metadata is corrupt, and force a recovery from the other nodes (see docs/recovery.md). " +
			"If you cannot tell which nodes are corrupt, restore the backup into a new cluster.",
	}
)
