// Package group implements stele.Consumer, and coordinates the consumer groups of the partitions that a
// node leads. Package topic/group describes what users see, and package groupstate holds the replicated state.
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
package group
