// Package testmain holds what the TestMain functions of this module share.
package testmain

import (
	"flag"
	"os"
	"runtime"
	"runtime/debug"
	"testing"

	"go.uber.org/goleak"

	"github.com/stelelog/stele/internal/testkit/longtest"
)

// Run runs a package's tests and exits. It fails if they leave a goroutine behind.
func Run(m *testing.M) {
	flag.Parse()
	if !isSet("test.bench") {
		debug.SetGCPercent(400) // heaps are small, so the default collects too often

		// A few long tests have gigabytes live. At five times that, two packages exhaust a machine.
		if os.Getenv("GOMEMLIMIT") == "" {
			debug.SetMemoryLimit(5 << 30)
		}
	}
	goleak.VerifyTestMain(m)
}

// Virtual is like Run, for a package that spends its time on clusters in virtual time. Few of
// their goroutines are runnable at once, and passing them between threads costs more than it
// gains, so the quick suite uses one thread. The long suite, benchmarks, -cpu and the variable
// GOMAXPROCS still get what they ask for.
//
// One thread also avoids a rare crash of the race detector with "CHECK failed", since the
// timers of a bubble share one of its contexts: https://go.dev/issue/78156.
func Virtual(m *testing.M) {
	flag.Parse()
	if longtest.Quick() && os.Getenv("GOMAXPROCS") == "" && !isSet("test.bench") && !isSet("test.cpu") && !isSet("test.fuzz") {
		runtime.GOMAXPROCS(1)
	}
	Run(m)
}

func isSet(name string) bool { return flag.Lookup(name).Value.String() != "" }
