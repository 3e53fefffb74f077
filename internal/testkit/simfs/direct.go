package simfs

import (
	"errors"
	"syscall"

	"github.com/stelelog/stele/internal/disk/directio"
)

// SetDirect sets whether OpenDirect is supported. By default it is if the seed is
// odd, and each image draws a new seed, so crash tests cover both cases.
func (fs *FS) SetDirect(supported bool) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.direct = supported
}

// OpenDirect implements storage.DirectFS. A direct write may stay in the device's
// cache, so it is no more durable than any other.
func (fs *FS) OpenDirect(name string) (directio.File, error) {
	fs.mu.Lock()
	supported := fs.direct
	fs.mu.Unlock()
	if !supported {
		return nil, errors.ErrUnsupported
	}
	f, err := fs.open(clean(name), true)
	if err != nil {
		return nil, err
	}
	return directFile{f}, nil
}

type directFile struct{ *file }

func (f directFile) WriteAt(p []byte, off int64) (int, error) {
	if !directio.Aligned(p) || len(p)%directio.Alignment != 0 || off%directio.Alignment != 0 {
		return 0, pathError("write", f.name, syscall.EINVAL)
	}
	n, err := f.file.WriteAt(p, off)
	f.fs.mu.Lock()
	f.counts.BytesDirect += int64(n)
	f.fs.mu.Unlock()
	return n, err
}
