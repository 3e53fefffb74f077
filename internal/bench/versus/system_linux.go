package main

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

const openDirect = unix.O_DIRECT

// processCPU returns the user and system seconds of this process.
func processCPU() float64 {
	var u unix.Rusage
	_ = unix.Getrusage(unix.RUSAGE_SELF, &u) // cannot fail with these arguments
	return float64(u.Utime.Nano()+u.Stime.Nano()) / 1e9
}

// deviceWrites returns the bytes written to the block device that holds dir.
func deviceWrites(dir string) float64 {
	var stat unix.Stat_t
	if unix.Stat(dir, &stat) != nil {
		return 0
	}
	device := uint64(stat.Dev)
	return 512 * procField(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(device), unix.Minor(device)), "", 6)
}

// inMemory reports whether dir is on a tmpfs.
func inMemory(dir string) bool {
	var stat unix.Statfs_t
	return unix.Statfs(dir, &stat) == nil && stat.Type == unix.TMPFS_MAGIC
}

func allocatedBytes(path string) (int64, error) {
	var stat unix.Stat_t
	err := unix.Stat(path, &stat)
	return stat.Blocks * 512, err
}

// evict removes a file from the page cache.
func evict(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := syncData(f); err != nil { // dirty pages cannot be dropped
		return err
	}
	return unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
}

func syncData(f *os.File) error { return unix.Fdatasync(int(f.Fd())) }

// syncFileSystem has the flusher threads write back all of f's file system, and waits.
func syncFileSystem(f *os.File) error { return unix.Syncfs(int(f.Fd())) }

func preallocate(f *os.File, size int64) error { return unix.Fallocate(int(f.Fd()), 0, 0, size) }

// lockFile waits for an exclusive lock, which lasts until f is closed.
func lockFile(f *os.File) error { return unix.Flock(int(f.Fd()), unix.LOCK_EX) }

// unprivilegedDir creates a directory for child processes that refuse to run as root, and returns their attributes.
// They are told to quit if this process dies.
func unprivilegedDir(dir string) (*syscall.SysProcAttr, error) {
	attr := &syscall.SysProcAttr{Pdeathsig: syscall.SIGQUIT}
	if err := os.Mkdir(dir, 0o700); err != nil || os.Geteuid() != 0 {
		return attr, err
	}

	const nobody = 65534
	attr.Credential = &syscall.Credential{Uid: nobody, Gid: nobody}
	if err := os.Chmod(filepath.Dir(dir), 0o711); err != nil {
		return nil, err
	}
	return attr, os.Chown(dir, nobody, nobody)
}
