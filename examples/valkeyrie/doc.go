// Package valkeyrie implements the Store interface of github.com/kvtools/valkeyrie on Stele's
// key-value store and leases. It is a separate module, so Stele itself does not depend on
// Valkeyrie. Copy it and adapt it as needed.
//
// Call [New] with a node, or valkeyrie.NewStore with [StoreName] and the addresses of a cluster.
// Keys are used as they are. A directory holds the keys that begin with its name and a slash.
// All reads are linearizable.
//
// To run Valkeyrie's own test suite against it, run "go test" in this directory.
package valkeyrie
