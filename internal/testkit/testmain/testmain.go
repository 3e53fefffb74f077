// Package testmain holds what the TestMain functions of this module share.
package testmain

import (
	"runtime/debug"
	"testing"

	"go.uber.org/goleak"
)

// Run runs a package's tests and exits. It fails if they leave a goroutine behind.
func Run(m *testing.M) {
	debug.SetGCPercent(400) // heaps are small, so the default collects too often
	goleak.VerifyTestMain(m)
}
