//go:build darwin || dragonfly || freebsd || linux || netbsd || openbsd

package storage

import (
	"io"
	"os"
	"syscall"
)

// Lock creates the file if necessary and locks it until the result is closed. It uses flock,
// not fcntl, so a second Lock also fails within this process or through another path, and a
// failed attempt releases nothing.
func (diskFS) Lock(name string) (io.Closer, error) {
	f, err := os.OpenFile(name, os.O_CREATE|os.O_RDWR|syscall.O_CLOEXEC, 0o644)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		_ = f.Close()
		return nil, err // a bare errno, EWOULDBLOCK if the lock is held
	}
	return f, nil
}
