// Package killtest tests state machines, key-value stores and leases on real processes that
// are killed, paused and cut off. The test binary runs itself as the nodes.
package killtest
