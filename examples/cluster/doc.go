// Cluster runs one node of a replicated topic log per process, over TCP. It is also a
// client for the nodes. It is the stele command of package topic/admin under another name, with
// an API that is open by default on loopback, and without the variables STELE_HTTP and STELE_TOKEN.
//
// # Three nodes in three terminals
//
// Once, from the root of the repository:
//
//	mkdir -p /tmp/stele && go build -o /tmp/stele/cluster ./examples/cluster
//
// Then, in three terminals. By default the cluster has three nodes on this machine, with
// directories below cluster-data:
//
//	cd /tmp/stele && ./cluster node -name a
//	cd /tmp/stele && ./cluster node -name b
//	cd /tmp/stele && ./cluster node -name c
//
// In a fourth:
//
//	cd /tmp/stele
//	./cluster create -topic lines -partitions 6
//	seq 100000 | ./cluster produce -topic lines
//	./cluster consume -topic lines | sort -n | tail -n 1
//	./cluster status
//
// A topic keeps all records unless it has retention limits:
//
//	./cluster create -topic events -keep-age 7d -keep-bytes 10GiB
//	./cluster resize -topic lines -partitions 12
//	./cluster retain -topic lines -keep-bytes 1GB
//	./cluster status                               START is the first offset that is left
//
// -keep-bytes removes whole segments of 64 MiB, never the last one of a partition.
//
// A topic that is deleted with a grace period can be undeleted until the period ends:
//
//	./cluster delete -topic events -grace 72h
//	./cluster topics
//	./cluster undelete -topic events
//
// Kill any node (kill -9) while produce runs, and start it again: the others continue, and
// it catches up. Ctrl-C in the three terminals stops the nodes gracefully. Then
//
//	./cluster inspect cluster-data/a cluster-data/b cluster-data/c
//
// verifies what they hold and compares the replicas.
//
// On three machines, all nodes get the same -peers, and clients use the addresses after
// the @. Each machine needs its own directory of certificates:
//
//	PEERS=a=10.0.0.1:7100@10.0.0.1:8100,b=10.0.0.2:7100@10.0.0.2:8100,c=10.0.0.3:7100@10.0.0.3:8100
//	./cluster cert init -members a,b,c -hosts 10.0.0.1,10.0.0.2,10.0.0.3
//	./cluster node -name a -dir /var/lib/cluster -peers $PEERS -cert-dir certs/members/a -audit -delete-grace 72h
//	./cluster status -http 10.0.0.1:8100,10.0.0.2:8100,10.0.0.3:8100 -cert-dir certs/operator
//
// # Transactions and ingress
//
//	./cluster transact -record debits:a=10 -record credits:b=10 -wait
//	./cluster accept -record lines=hello
//	./cluster flush
//	./cluster group transform -group copy -topic lines -to debits,credits
//
// A node started with -require-json T,... refuses records for those topics whose
// value is not JSON.
//
// # Consumer groups
//
//	./cluster group consume -group count -topic lines -n 10
//	./cluster group describe -group count
//	./cluster group reset -group count -topic lines -to start
//
// # Fan-out and delay
//
//	./cluster attach -topic lines -child later -delay 1m
//	./cluster attachments -topic lines
//	./cluster detach -topic lines -child later
//
// # Work queues
//
//	./cluster queue create -topic lines -name work -visibility 5m
//	./cluster queue receive -topic lines -name work -max 10
//	./cluster queue ack -topic lines -name work -receipts RECEIPT,...
//	./cluster queue list -topic lines
//
// Over HTTP, the flags other than -topic and -name are URL parameters.
//
// # Backup and restore
//
//	./cluster backup -out monday.bak
//	./cluster backup -out tuesday.bak -since monday.bak
//	./cluster restore -http OTHER:8101 monday.bak tuesday.bak
//	./cluster restore -topics lines -rename lines=old-lines -no-groups monday.bak
//
// # Kafka clients
//
// With -kafka ADDR, a node also serves Kafka clients. They use the API's certificate,
// and log in with SASL/PLAIN as the users of -keyring-file. -kafka-advertise sets the
// address that they dial.
//
// # Security
//
// By default nothing is authenticated or encrypted. Before a node leaves loopback,
// create certificates, and give each node and the command their directories:
//
//	cluster cert init -members a,b,c
//	cluster node -name a -cert-dir certs/members/a
//	cluster status -cert-dir certs/operator
//
// docs/security.md has the other flags.
//
// The API rejects cross-origin browser requests that change anything. The Host
// header must be an IP address, a name without a dot, the machine's name, or a
// name in -http, -peers, -advertise or -http-hosts.
//
// # Rolling restarts
//
// Restart one node at a time, and wait until its /in-sync responds with 200.
// kubernetes.yaml is a StatefulSet that does so, and deployment.yaml replaces disposable
// nodes likewise. Before stopping a node by hand, ask:
//
//	./cluster can-stop -name b
//
// # Growing and shrinking
//
// A fourth node, on an empty directory, joins while the others run:
//
//	./cluster node -name d -join 127.0.0.1:7101,127.0.0.1:7102 \
//	    -advertise 127.0.0.1:7104 -http 127.0.0.1:8104
//	./cluster members
//	./cluster status -http 127.0.0.1:8101,127.0.0.1:8104
//
// It replicates the metadata, first as a learner and then as a voter; with -observer it
// remains a learner. New topics are placed on it too, and replicas move to it until all
// nodes hold about the same number. One reachable address in -join is enough. It is needed
// again only if the node loses contact with the others.
//
//	./cluster promote -name d                  explain why it is not a voter yet
//	./cluster transfer -to d                   make it the metadata leader
//	./cluster transfer -to d -topic lines      make it a partition's leader, temporarily
//	./cluster decommission -name d -plan       show the steps and what blocks them
//	./cluster decommission -name d -wait
//
// The last command removes the node. Its replicas move to the others, it leaves the
// metadata's raft group, and its process exits with status 3. The metadata leader does the
// work, so it continues if the client stops. -cancel works until the node begins to leave
// the metadata group. A decommission that cannot complete is refused, with a remedy,
// unless -when-possible is given. For example, a permanently lost node is decommissioned
// with -force, through any other node. -plan exits with status 5 if something blocks the
// decommission, unless -when-possible is given.
//
// members shows the time since each node's last heartbeat. A killed node counts as alive
// for 30 s; status queries the nodes themselves, and shows the failure at once. While the
// metadata has no leader, members shows one node's view, which may be stale, and exits
// with status 7. Nodes of different clusters are never shown as one cluster.
//
// To replace a lost disk, start the node as before, with the same -name and an empty
// directory. It waits until the cluster considers the old member dead, and then replaces
// it.
//
// # When a majority is lost
//
// If a majority of the voters, or of a partition's replicas, is permanently lost with its
// disks, stop all surviving nodes, but keep their disks: for disposable nodes, first read
// docs/recovery.md. If their directories are on one machine:
//
//	./cluster recover -dirs cluster-data/c         show the plan and what is lost
//	./cluster recover -dirs cluster-data/c -yes    apply it, and save it in recovery-plan-1.json
//
// Otherwise, make one plan for all of them:
//
//	./cluster recover survey -dir DIR > c.json             on each machine
//	./cluster recover plan c.json d.json > plan.json       once; explained on standard error
//	./cluster recover apply -plan plan.json -dir DIR       on each machine
//
// Then start the nodes as before. If apply is interrupted, repeat it with the same plan;
// until then no node starts on the directory. These commands exit with status 0 on success
// and 2 for an invalid command line. Status 1 means a refusal or failure, and the last
// line says whether the plan was not applied or must be applied again. Recovery is refused
// while the metadata and every partition still have a majority.
//
// An excluded node that returns is fenced when it contacts one of the others, and exits
// with status 4. It can rejoin only with an empty directory. A node that is in the plan,
// but was started before the plan was applied to its directory, exits with status 6. Apply
// the plan, and do not empty that directory: it may hold the only copy of some data.
//
// To grow the cluster again, start nodes with empty directories, under new or old names,
// and -join the recovered nodes; the plan lists their addresses. Without -join they join
// only if one of their -peers survived, and otherwise bootstrap a second, empty cluster.
// members shows the recovery. The data that it detached is kept until you release it:
//
//	./cluster recover end-hold -epoch 1
//
// A node that received the metadata from another one keeps its own copy in
// quarantine/meta~1. To remove that, stop the node and run:
//
//	./cluster quarantine reclaim -dir cluster-data/d -entry meta~1 -yes
//
// # Quarantine
//
// A node moves data that it may no longer serve to its quarantine directory. The data of a
// deleted topic is removed automatically; anything else waits for an operator:
//
//	./cluster quarantine list                                   list the directories on the nodes of -http
//	./cluster quarantine show -http H -entry NAME               describe one, with the possible actions
//	./cluster quarantine show -http H -entry NAME -partition 0  print its records
//	./cluster quarantine restore -http H -entry NAME -topic new copy its records to a new topic
//	./cluster quarantine reclaim -http H -entry NAME            remove it, if the cluster confirms that it is obsolete
//
// -http names the node that has the directory. For a stopped node, list and show take -dir
// instead. To restore a deleted topic, give the number of -partitions that it had, or use
// -partial to restore what this node has.
//
// The cluster cannot confirm that a directory is obsolete if it does not know the topic
// incarnation, or if the directory's name has none. The library never removes such a
// directory. An operator can, with the node stopped and the directory's full name:
//
//	./cluster quarantine reclaim -dir cluster-data/a -entry NAME -yes
//
// A directory without a marker (its INCARNATION file) belongs to no topic. With the node
// stopped, an operator can assign it to one. Its contents are verified, and can be
// restored once the node runs again:
//
//	./cluster quarantine adopt -dir cluster-data/a -entry NAME -topic T -incarnation ID -yes
//
// # Inspect
//
// Inspect works on the directories of stopped nodes, or on copies, and changes nothing. It
// verifies the checksums of FORMAT and IDENTITY, both copies of the checkpoint table, the
// journal, the marker of each topic directory, and each partition's segments and producer
// state snapshots. It recomputes the result of every entry, and compares that with the log
// and the journal.
//
// It does not read the metadata database (meta/db, which is checked when the node starts),
// the index files (.idx, which are only hints that a node verifies before use), temporary
// files or the quarantine.
//
// Given several directories, it compares each replica, up to its own end, with the longest
// one of its partition. A partition that is in only one directory is not compared, and the
// last line does not count it as equal.
//
// # The HTTP API and the console
//
// docs/admin.md describes the API, the remaining commands and the console, which the first node
// serves at http://127.0.0.1:8101. With -audit, a node logs who changes or reads data.
package main
