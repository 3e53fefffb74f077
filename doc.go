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
// Nodes in one process share nothing, and the library never exits or panics the host.
//
// # Errors
//
// [OutcomeOf] classifies every error. After [OutcomeRetry], nothing happened and the
// call may succeed later. After [OutcomeRefused], nothing happened and the same call
// will never succeed. After [OutcomeUnknown], the call may have taken effect. The
// error of a canceled call also matches ctx.Err().
//
// # Aliases
//
// Many types are aliases, so that everyday use needs only this import. The comment
// of each alias links to its methods. The go doc command shows methods and fields
// under the defining package:
//
//	go doc github.com/stelelog/stele/topic.Producer.Produce
//
// # Manual
//
// The module's docs directory covers architecture, guarantees, configuration,
// operations, recovery, security, metrics, events, testing and performance.
package stele
