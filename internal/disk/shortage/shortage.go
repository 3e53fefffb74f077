// Package shortage retries file operations that fail for lack of file
// descriptors or disk space.
//
// A failed open changes nothing, and a write that finds no space reports how
// much it wrote, so both can be repeated. A failed sync may have dropped dirty
// pages and is never repeated, whatever its error.
package shortage

import (
	"errors"
	"runtime"
	"syscall"
)

// Windows error codes that package syscall does not name.
const (
	windowsTooManyOpenFiles = syscall.Errno(4)
	windowsHandleDiskFull   = syscall.Errno(39)
	windowsDiskFull         = syscall.Errno(112)
)

// Is reports whether err is caused by a lack of descriptors or disk space.
func Is(err error) bool { return err != nil && (OfDescriptors(err) || OfSpace(err)) }

// OfDescriptors reports whether err means that the process or the system has too many open
// files.
func OfDescriptors(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) ||
		(runtime.GOOS == "windows" && errors.Is(err, windowsTooManyOpenFiles))
}

// OfSpace reports whether err means that the disk is full or a quota is exceeded.
func OfSpace(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) ||
		(runtime.GOOS == "windows" && (errors.Is(err, windowsDiskFull) || errors.Is(err, windowsHandleDiskFull)))
}

// DiskFullFormat is the text of a raftlog.DiskFullError, given the bytes left and the reserve. The
// first release sends that error to other nodes only as its text, so the format must not change.
const DiskFullFormat = "raftlog: the disk is full: %d bytes are left, fewer than the reserve of %d"
