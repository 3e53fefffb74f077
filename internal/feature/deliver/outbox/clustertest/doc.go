// Package clustertest tests package outbox on whole clusters.
//
// Beside that package's tests of unexported code, they would make the go command compile most of the
// module a second time.
package clustertest
