// Package clustertest tests scrubbing, audits and repair on clusters.
//
// The tests are not in package repair because it also has tests of unexported code. The go
// command would compile every package between the two a second time.
package clustertest
