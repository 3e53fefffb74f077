// Package kafka serves a cluster's topics and consumer groups over the Kafka
// protocol, so that Kafka clients in any language share them with native ones.
//
// Call [Serve] on each node with a listener of your own:
//
//	listener, err := net.Listen("tcp", "127.0.0.1:9092") // any other address needs Config.Authenticate
//	if err != nil {
//		return err
//	}
//	return kafka.Serve(ctx, node, listener, kafka.Config{})
//
// Nodes learn each other's addresses by themselves. Clients can produce, fetch,
// consume in classic groups and manage topics; Kafka transactions are refused.
// docs/kafka.md lists the differences from Kafka.
//
// # Requests
//
// A listener advertises these requests and versions, and closes a connection that sends any other:
//
//   - ApiVersions 0-4, Metadata 0-12, DescribeCluster 0-1. No leader epochs. The in-sync replicas are those
//     whose nodes are up.
//   - Produce 3-8, InitProducerId 0-4. Idempotent or not; gzip, Snappy, LZ4 and zstd. Message formats before
//     Kafka 0.11 are refused.
//   - Fetch 4-12, ListOffsets 1-7. Long polls up to 30 s, from the leader, by topic name and without fetch
//     sessions. A fetch waits for fetch.min.bytes only at the end of its partitions.
//   - FindCoordinator 0-3, JoinGroup 0-9, SyncGroup 0-5, Heartbeat 0-4, LeaveGroup 0-5. The classic protocol,
//     with static membership.
//   - OffsetCommit 0-8, OffsetFetch 0-7, OffsetDelete 0. Leader epochs are not stored.
//   - ListGroups 0-5, DescribeGroups 0-5, DeleteGroups 0-2. They cover native groups as well as Kafka's.
//   - CreateTopics 0-7, DeleteTopics 0-6, CreatePartitions 0-3, DeleteRecords 0-2. No manual replica
//     assignment. A replication factor of 2 becomes 3 where three members exist. Config.DeleteGrace applies.
//   - DescribeConfigs 0-4, AlterConfigs 0-2, IncrementalAlterConfigs 0-1. The topic configurations of
//     docs/kafka.md and of "Topics" below. Broker configurations are read-only.
//   - DescribeLogDirs 0-4, ListPartitionReassignments 0. The sizes of replicas, and the moves in progress.
//   - DescribeAcls 0-3. SECURITY_DISABLED, as from a broker without an authorizer.
//   - DescribeClientQuotas 0-1, DescribeUserScramCredentials 0, ListTransactions 0-1. The results are always
//     empty.
//   - SaslHandshake 0-1, SaslAuthenticate 0-2. PLAIN and OAUTHBEARER, without reauthentication.
//
// Some clients are also offered Produce 0-2 and ConsumerGroupHeartbeat, which are refused. Without them, librdkafka
// would not compress, and would wait in silence for the consumer group protocol.
//
// A node can have one listener. A request can name 30,000 topics and partitions. A fetch response has 4 MiB of
// records, or one larger batch. A connection may be idle for 10 minutes.
//
// # Access
//
// A connection must log in within 10 seconds. A panic in a function of [Config] denies the request.
// Listings omit what a client may not describe, but every client that has logged in may describe the
// cluster. When a tool requests its authorized operations, Authorize is called once for each. The
// node's Authorize sees the topic of a store as Access.Store.
//
// # Groups
//
// Commits of an earlier generation or a replaced coordinator are refused, even if they were in flight.
// A client outside a group may commit only while the group has no members. A native commit or reset
// clears a commit's metadata.
//
// A member with a group.instance.id keeps its partitions if it restarts within its session timeout,
// and its earlier process is fenced. If no member returns after the coordinator has failed, the group
// opens to native consumers after its longest session timeout and at least 15 seconds. Leader changes
// can delay that. A group without offsets is removed about 10 minutes after its last member has left.
//
// A group without members waits until none has joined for 500 ms, so that members that start together get their
// partitions together. Where a native group with FromStart has not committed yet, Kafka consumers begin at the
// oldest record.
//
// A group can have offsets in 4,096 topics. Commit metadata may have 4 KiB per partition, and 3 MiB for the
// groups of one +coord partition.
//
// # Topics
//
// Configurations are stored as they were sent, until the native setting changes. Unknown names and
// remote.storage.enable=true get INVALID_CONFIG. A min.insync.replicas above the majority is refused,
// unless it exceeds the number of replicas. Then acks=all fails with NOT_ENOUGH_REPLICAS, as in Kafka.
//
// A topic is not created automatically during a deletion's grace period, or for 2 s after a deletion
// through this listener. CreateTopics gets POLICY_VIOLATION while a grace period or an unfinished
// restore holds the name. A name that differs from another only in case is invalid. Clients can
// describe and delete a topic by its ID, which survives an undelete.
//
// Topics whose names start with "_stele." are listed as internal, and can only be read. Those of
// postponed jobs are neither listed nor readable.
//
// A topic gets a new ID when you re-create or restore it. As with Kafka, a running franz-go client then fails with
// UNKNOWN_TOPIC_ID until you call its PurgeTopicsFromClient method.
//
// With cleanup.policy=compact, low values of segment.ms and segment.bytes make compaction start sooner. Segments
// keep the cluster's SegmentBytes.
//
// With message.timestamp.type=LogAppendTime, Kafka clients see the append time of every record, including records
// written before the change. The default is CreateTime. A Kafka producer whose timestamp is outside
// message.timestamp.before.max.ms, .after.max.ms or .difference.max.ms gets INVALID_TIMESTAMP. By default, there is
// no such limit.
//
// # Records
//
// max.message.bytes bounds a batch as it is sent. max.decompressed.message.bytes has no effect; the
// topic's MaxRecordBytes bounds a record after decompression. A response names each invalid record of
// a refused batch. After 1,000 in one request, it names only the first of each batch.
//
// A producer that a partition has forgotten, or whose topic was created again, continues at any
// sequence number. A producer ID from another cluster is refused.
//
// zstd batches are stored as zstd, and other compressed ones as S2. If that saves an eighth or more,
// they are also sent compressed. franz-go, librdkafka and sarama with a Version from 2.4 on get
// Snappy, and other clients get gzip. That conversion costs CPU time.
//
// A fetch passes over redriven records, unless the topic is or was compacted. If it finds nothing else, it
// gets a commit marker at their last offset. Up to version 10 of Fetch, it instead gets batches that span them, each with a
// null record before the requested offset, which clients drop. If the partition ends there, the listener moves the
// offset of each group that has read all other records to that end.
//
// A search by time finds the first record whose timestamp is not earlier. Once a request has read 1
// GiB, it overlooks timestamps that are more than a minute ahead of their append time.
// Logs have no time index, so the first search in a partition reads the partition. If it times out, repeat it.
//
// # Memory and connections
//
// Of Config.MemoryBytes, 3/8 is for requests, 1/4 for appends, 1/4 for responses and 1/8 for group
// members. Small requests and responses need none of it. One request, one response, a few dozen
// batches in conversion and up to 200 KiB per connection come on top. When memory runs short, clients
// that hold some and have not transferred 256 KiB in 2 seconds are disconnected.
//
// Responses keep the order of a connection's requests. Commits that wait on one connection are stored
// together, and a heartbeat renews its session as soon as it arrives. Refused connections and protocol
// violations are logged as warnings, at most 10 of a kind per minute. The first of each client host and
// cause in a minute is logged in addition, for up to 100 hosts and three causes each.
package kafka
