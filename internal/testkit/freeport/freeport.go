// Package freeport finds loopback addresses for the nodes and processes of tests.
package freeport

import (
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"testing"
)

// The ports are below those that systems give to whoever asks for any. Otherwise another test could be
// given a node's port while that node does not run.
const (
	first = 20_000
	count = 10_000
)

// tried counts the candidates, so that no port is given twice.
var tried atomic.Int64

// Find returns n different addresses on which nobody listens now.
func Find(n int) (addrs []string, _ error) {
	begin := int64(os.Getpid()) * 101 // away from other processes that run tests

	for failures := 0; len(addrs) < n; {
		l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", first+(begin+tried.Add(1))%count))
		if err == nil {
			addrs = append(addrs, l.Addr().String())
			_ = l.Close() // it has no connections
		} else if failures++; failures == count {
			return nil, fmt.Errorf("no port is free: %w", err)
		}
	}
	return addrs, nil
}

// Addrs is like Find, and fails the test on an error.
func Addrs(t testing.TB, n int) []string {
	t.Helper()
	addrs, err := Find(n)
	if err != nil {
		t.Fatal(err)
	}
	return addrs
}

// Addr returns one such address.
func Addr(t testing.TB) string {
	t.Helper()
	return Addrs(t, 1)[0]
}
