// Package killtest tests state machines, key-value stores with their records, and leases on real processes that
// are killed, paused and cut off. The test binary runs itself as the nodes.
package killtest
