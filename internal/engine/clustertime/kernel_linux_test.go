package clustertime

import (
	"runtime"
	"syscall"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"
)

// The filter is like systemd's SystemCallFilter=~@clock. It applies to one thread, which ends with its goroutine.
func TestAFilterThatKillsDoesNotKillTheHost(t *testing.T) {
	const noNewPrivileges, modeFilter, killProcess, allow = 38, 2, 0x8000_0000, 0x7fff_0000
	kernelSynchronized() // without the filter, and with either result
	filter := []syscall.SockFilter{
		{Code: syscall.BPF_LD | syscall.BPF_W | syscall.BPF_ABS}, // the number of the call
		{Code: syscall.BPF_JMP | syscall.BPF_JEQ | syscall.BPF_K, K: syscall.SYS_ADJTIMEX, Jf: 1},
		{Code: syscall.BPF_RET | syscall.BPF_K, K: killProcess},
		{Code: syscall.BPF_RET | syscall.BPF_K, K: allow},
	}
	program := &syscall.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	runtime.LockOSThread()
	_, _, errno := syscall.RawSyscall6(syscall.SYS_PRCTL, noNewPrivileges, 1, 0, 0, 0, 0)
	if errno == 0 {
		_, _, errno = syscall.RawSyscall(syscall.SYS_PRCTL, syscall.PR_SET_SECCOMP, modeFilter, uintptr(unsafe.Pointer(program)))
	}
	if errno != 0 {
		t.Skip("cannot install a filter: ", errno)
	}
	require.False(t, kernelSynchronized())
}
