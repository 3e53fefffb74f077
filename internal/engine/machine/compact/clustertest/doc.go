// Package clustertest tests compaction on whole clusters.
//
// The tests are not in package compact because it also has tests of unexported code. The go
// command would compile every package between the two a second time.
package clustertest
