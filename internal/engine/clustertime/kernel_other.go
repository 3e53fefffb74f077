//go:build !linux

package clustertime

// kernelSynchronized is false, because only Linux is asked.
func kernelSynchronized() bool { return false }
