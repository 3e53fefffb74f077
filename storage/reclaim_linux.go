package storage

import (
	"os"
	"syscall"
)

// openLarge opens a regular file of more than size bytes for writing, or returns nil.
func openLarge(name string, size int64) *os.File {
	if info, err := os.Lstat(name); err != nil || !info.Mode().IsRegular() || info.Size() <= size {
		return nil
	}
	f, _ := os.OpenFile(name, os.O_WRONLY|syscall.O_NOFOLLOW, 0) // nil on failure
	return f
}

// soleUser returns the size of f, and reports whether it is safe to truncate. It must have no name,
// such as a hard link in an operator's copy, and no other descriptor in any process. The kernel
// grants a write lease only if there is no other descriptor.
func soleUser(f *os.File) (size int64, ok bool) {
	var stat syscall.Stat_t
	fd := f.Fd()
	if syscall.Fstat(int(fd), &stat) != nil || stat.Nlink > 0 {
		return 0, false
	}

	lease := func(kind uintptr) bool {
		_, _, errno := syscall.Syscall(syscall.SYS_FCNTL, fd, syscall.F_SETLEASE, kind)
		return errno == 0
	}
	return stat.Size, lease(syscall.F_WRLCK) && lease(syscall.F_UNLCK)
}
