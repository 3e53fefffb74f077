package testcluster

import (
	"flag"
	"os"
	"runtime"
	"runtime/debug"
	"testing"

	"go.uber.org/goleak"
)

// Main is the TestMain of a package of cluster tests. It also checks for leaked goroutines.
func Main(m *testing.M) {
	debug.SetGCPercent(400) // heaps are small, so the default collects too often
	// In virtual time few goroutines are runnable at once. Passing them between threads
	// doubles the cost under the race detector, which finds races on one thread too.
	if flag.Parse(); testing.Short() && os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(1)
	}
	goleak.VerifyTestMain(m)
}
