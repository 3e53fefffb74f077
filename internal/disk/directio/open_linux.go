package directio

import (
	"errors"
	"os"
	"syscall"
)

// Other file systems reject O_DIRECT, ignore it, or are slower with it.
const (
	ext4Magic = 0xef53
	xfsMagic  = 0x58465342
)

// Open opens an existing file for direct writes. It returns errors.ErrUnsupported
// except on ext4 and XFS with pages of Alignment bytes.
func Open(name string) (File, error) { return open(name, os.Getpagesize()) }

func open(name string, pageSize int) (File, error) {
	// Callers write the unaligned ends of their data through the page cache. A larger
	// page would be shared by both kinds of write, which the kernel does not keep coherent.
	if pageSize > Alignment {
		return nil, errors.ErrUnsupported
	}
	var fs syscall.Statfs_t
	if err := syscall.Statfs(name, &fs); err != nil {
		return nil, &os.PathError{Op: "statfs", Path: name, Err: err}
	}
	if fs.Type != ext4Magic && fs.Type != xfsMagic {
		return nil, errors.ErrUnsupported
	}
	f, err := os.OpenFile(name, os.O_WRONLY|syscall.O_DIRECT, 0)
	if err != nil {
		return nil, err
	}
	return stagedFile{f, processPool()}, nil
}
