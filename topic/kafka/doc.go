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
// docs/kafka.md lists the supported requests and the differences from Kafka.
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
// # Records
//
// max.message.bytes bounds a batch as it is sent. A response names each invalid record of a refused
// batch. After 1,000 in one request, it names only the first of each batch.
//
// A producer that a partition has forgotten, or whose topic was created again, continues at any
// sequence number. A producer ID from another cluster is refused.
//
// zstd batches are stored as zstd, and other compressed ones as S2. If that saves an eighth or more,
// they are also sent compressed. franz-go, librdkafka and sarama with a Version from 2.4 on get
// Snappy, and other clients get gzip.
//
// A search by time finds the first record whose timestamp is not earlier. Once a request has read 1
// GiB, it overlooks timestamps that are more than a minute ahead of their append time.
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
