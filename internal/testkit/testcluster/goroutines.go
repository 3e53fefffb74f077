package testcluster

import (
	"bytes"
	"runtime/pprof"
)

// Goroutines returns the number of goroutines, to look for leaks. It leaves out the idle workers of
// package pebbledb, a bounded pool whose size depends on the order in which goroutines have run.
func Goroutines() int {
	var dump bytes.Buffer
	_ = pprof.Lookup("goroutine").WriteTo(&dump, 2) // a buffer does not fail
	const idle = "]:\ngithub.com/stelelog/stele/internal/disk/pebbledb.(*Guard).work("
	return bytes.Count(dump.Bytes(), []byte("]:\n")) - bytes.Count(dump.Bytes(), []byte(idle))
}
