// Package platform skips the tests that the operating system cannot run.
//
// A test file that does not even compile on other systems needs a build constraint instead.
package platform

import (
	"runtime"
	"testing"
)

// NeedUnix skips the test unless it runs on a Unix system, such as Linux or macOS. The feature is
// what the test needs, such as "signals".
func NeedUnix(t testing.TB, feature string) {
	t.Helper()
	switch runtime.GOOS {
	case "windows", "plan9", "js", "wasip1":
		t.Skipf("needs Unix for %s", feature)
	}
}

// NeedLinux is like NeedUnix, for a feature that only Linux has.
func NeedLinux(t testing.TB, feature string) {
	t.Helper()
	if runtime.GOOS != "linux" {
		t.Skipf("needs Linux for %s", feature)
	}
}
