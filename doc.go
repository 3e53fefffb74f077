// Package stele embeds a replicated topic log in a Go program. Topics are split
// into partitions, each partition is replicated with raft, and a record is synced
// on a majority of replicas before it is acknowledged. Consumer groups, work queues,
// transactions, a key-value store, leases, state machines and schedules build on it.
// It is built on etcd's raft and on Pebble.
//
// # Starting
//
// [Open] starts a member of a cluster, which keeps replicas in a directory. With only
// Config.Dir set, it is a cluster of one. [Node.WaitReady] waits until it can serve.
// [Connect] starts a client, which needs no disk. Both return a [Node].
//
// # Topics
//
// On any node of a cluster:
//
//   - [Node.EnsureTopic] declares a topic, and creates it if it is missing. Call it
//     on every node at every start. [Node.CreateTopic], which fails if the topic
//     exists, [Node.UpdateTopic] and [Node.DeleteTopic] are for one-time changes.
//   - [Node.NewProducer] returns a [Producer]. Share it among goroutines, so that
//     their records are batched together.
//   - [Node.NewConsumer] joins a consumer group, which shares partitions, keeps their
//     order and stores offsets.
//   - [Node.EnsureQueue] declares a work queue, which hands each record of a topic
//     as a job to one of any number of workers, with retries and dead letters.
//   - [Node.NewReader] returns a [Reader] of one partition, for one goroutine.
//     [Node.NewTopicReader] reads whole topics. The caller stores their positions.
//   - [Node.NewTransactor] writes to several partitions atomically, and
//     [Node.Transform] processes a topic exactly once.
//   - [Node.Attach] copies a topic to another, optionally after a delay.
//   - [Node.Accept] stores records on a member's disk for later delivery, without a
//     quorum.
//   - [Node.Members], [Node.Status] and [Node.Decommission] inspect and change the
//     cluster. New members join through Config.Join.
//
// # Keys, locks, state machines and schedules
//
// Each of these packages has an Open function that takes a Node:
//
//   - [github.com/stelelog/stele/topic/kv] is a linearizable key-value store with
//     revisions, expiry and watches.
//   - [github.com/stelelog/stele/topic/lease] has locks, and runs a function on one
//     node at a time.
//   - [github.com/stelelog/stele/topic/state] replicates a state machine of your own.
//   - [github.com/stelelog/stele/topic/schedule] appends a record at a given time,
//     or repeatedly, unless it is canceled.
//
// # Stopping
//
// To shut down, close transactors, consumers, producers and readers, then the node.
// [Node.Shutdown] waits until the cluster can spare it, and transfers leadership.
// A process that dies without it loses no acknowledged record, but its partitions
// wait for an election.
//
// Nodes in one process share nothing, and the library never exits or panics the host, which is
// the program that embeds it.
//
// # Errors
//
// [OutcomeOf] classifies every error. After [OutcomeRetry], nothing happened and the
// call may succeed later. After [OutcomeRefused], nothing happened and the same call
// will never succeed. After [OutcomeUnknown], the call may have taken effect. The
// error of a canceled call also matches ctx.Err().
//
// # Other packages
//
//   - [github.com/stelelog/stele/topic/service] runs an application with its node, and
//     [github.com/stelelog/stele/topic/typed] gives its topics and key-value stores a Go type.
//   - [github.com/stelelog/stele/topic/admin] serves the API and console with which
//     the stele command and operators manage it.
//   - [github.com/stelelog/stele/topic/auth] decides what each client's user may do.
//   - [github.com/stelelog/stele/topic/topictest] runs a cluster in a test.
//   - [github.com/stelelog/stele/topic/backup] writes a running cluster to a backup file
//     and restores it. [github.com/stelelog/stele/topic/archive] backs it up continuously.
//   - [github.com/stelelog/stele/topic/kafka] serves Kafka clients.
//   - [github.com/stelelog/stele/topic/statuspage] shows the cluster in a browser.
//   - [github.com/stelelog/stele/transport] defines the interface for a custom network.
//
// Packages topic, membership, metastore, raftlog and storage are the building blocks of a Node.
//
// Many types here are aliases of types in those packages. The comment of an alias names its
// main fields and links to its methods. The go doc command does not follow aliases, so request
// the details from the declaring package:
//
//	go doc github.com/stelelog/stele.Node
//	go doc github.com/stelelog/stele/topic.Producer.Produce
//	go doc github.com/stelelog/stele/topic/group.Consumer.Run
//	go doc github.com/stelelog/stele/metastore.TopicConfig
//
// # Manual
//
// The module's docs directory has a page for each feature, and covers architecture,
// guarantees, configuration, operations, recovery, security, metrics, events, testing and
// performance. Start with docs/choosing.md, which compares the features, and docs/lifecycle.md,
// which follows a cluster from bootstrap to decommission.
package stele
