// Package group implements consumer groups: consumers that share the partitions of
// some topics and store their offsets in the cluster. Most programs reach it through
// stele.Node.NewConsumer.
//
// Delivery is at least once and in order within a partition. When members join or
// leave, only the partitions that change owner pause.
//
// # Design
//
// A group's state lives in one partition of a hidden topic, chosen by its name. That
// partition's leader is the coordinator. Joins, leaves and commits are log entries;
// heartbeats are not. The coordinator holds each heartbeat until its member's
// assignment changes, so a rebalance reaches the members concerned at once and costs the
// others nothing.
//
// A heartbeat is a lease. A member stops one session timeout after sending its last
// answered heartbeat, and the coordinator expels it no sooner than one session timeout
// after receiving it. A coordinator confirms its leadership before it answers, and a
// new one restarts all timeouts. Commits do not depend on clocks: they are checked
// against the partition's current grant when they are applied.
//
// # Goroutines
//
//	goroutine    per                      ends with
//	heartbeats   consumer                 Close
//	commits      consumer                 Close
//	stream       assigned partition       Pause, revocation, Close
//	coordinator  led partition in use     the leadership
//	handler      record, if concurrent    its return, which Run waits for
//
// Callbacks run only on the goroutine that calls Poll, Run or Close. So do handlers,
// unless Config.Concurrency is above 1.
package group
