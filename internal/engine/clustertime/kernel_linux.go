package clustertime

import (
	"os"
	"runtime"
	"strings"
	"syscall"
)

// kernelSynchronized reports whether a time daemon keeps the system's clock. Setting the clock by hand makes
// it false.
//
// It is false under a seccomp filter. One of systemd's kills the process that calls adjtimex, even to read,
// and a process cannot tell it from one that allows the call.
func kernelSynchronized() bool {
	runtime.LockOSThread() // each thread has its own filters
	defer runtime.UnlockOSThread()
	status, err := os.ReadFile("/proc/thread-self/status")
	if err != nil || !strings.Contains(string(status), "\nSeccomp:\t0\n") {
		return false
	}
	var t syscall.Timex // without Modes, the call changes nothing
	state, err := syscall.Adjtimex(&t)
	const timeError, unsynchronized = 5, 0x40 // TIME_ERROR and STA_UNSYNC
	return err == nil && state != timeError && t.Status&unsynchronized == 0
}
