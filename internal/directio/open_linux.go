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
// except on ext4 and XFS.
func Open(name string) (File, error) {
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
	return f, nil
}
