// Package longtest selects between the quick test suite and the long one.
//
// Setting STELE_LONG=1 enables seed sweeps and slow scenarios.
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
