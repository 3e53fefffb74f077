// Package stele embeds a replicated topic log in a Go program. Topics are split
// into partitions, each partition is replicated with raft, and a record is synced
// on a majority of replicas before it is acknowledged.
//
// # Usage
//
// [Open] starts a [Node] from a [Config], and [Node.WaitReady] waits until it can
// serve. On any node of a cluster:
//
//   - [Node.CreateTopic], [Node.SetRetention] and [Node.DeleteTopic] manage topics.
//   - [Node.NewProducer] returns a [Producer]. Share it among goroutines, so that
//     their records are batched together.
//   - [Node.NewReader] returns a [Reader] of one partition, for one goroutine.
//     [Node.NewTopicReader] reads whole topics.
//   - [Node.NewConsumer] joins a consumer group, which shares partitions and stores
//     offsets. [Node.CreateQueue] hands single records to any number of workers.
//   - [Node.NewTransactor] writes to several partitions atomically, and
//     [Node.Transform] processes a topic exactly once.
//   - [Node.Accept] stores records on the local disk for later delivery, without a
//     quorum. [Node.Attach] copies a topic to another, optionally after a delay.
//   - [Node.Members], [Node.Status] and [Node.Decommission] inspect and change the
//     cluster. New nodes join through Config.Join.
//
// To shut down, close transactors, consumers, producers and readers, then the node.
// [Node.Close] transfers leadership to other nodes. A process that dies without it
// loses no acknowledged record, but its partitions wait for an election.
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
// # Packages
//
// Everyday use needs only this package. Packages topic/backup, topic/kafka and topic/statuspage
// add optional features, topic/topictest runs a cluster in tests, and transport defines the
// interface for a custom network. Packages topic, membership, metastore, raftlog and storage
// are the building blocks of a Node.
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
// The module's docs directory covers architecture, guarantees, configuration,
// operations, recovery, security, metrics, events, testing and performance.
package stele
