// Package longtest selects among the three sizes of the test suite.
//
// The quick suite is the default. STELE_SLOW=1 adds the cases that take half a second or more, but
// that every change must pass. STELE_LONG=1 adds those too, and seed sweeps and long scenarios.
package longtest

import (
	"os"
	"testing"
)

// Enabled reports whether long tests run.
func Enabled() bool { return os.Getenv("STELE_LONG") == "1" }

// Quick reports whether a sweep should use its reduced size: long tests are
// disabled, or -short is set.
func Quick() bool { return !Enabled() || testing.Short() }

// Skip skips the test unless long tests are enabled.
func Skip(t testing.TB) {
	t.Helper()
	if !Enabled() {
		t.Skip("long test: set STELE_LONG=1")
	}
}

// Slow reports whether slow tests run.
func Slow() bool { return Enabled() || os.Getenv("STELE_SLOW") == "1" }

// SkipSlow skips the test unless slow tests run.
func SkipSlow(t testing.TB) {
	t.Helper()
	if !Slow() {
		t.Skip("slow test: set STELE_SLOW=1")
	}
}

// Sizes is like Pick, with a size of its own for slow tests.
func Sizes[T any](quick, slow, long T) T {
	if Slow() {
		return Pick(slow, long)
	}
	return quick
}

// Pick returns full if long tests are enabled, and quick otherwise.
//
// The go command's test cache does not see calls made during package
// initialization, such as for flag defaults. Run long tests with -count=1.
func Pick[T any](quick, full T) T {
	if Enabled() {
		return full
	}
	return quick
}
