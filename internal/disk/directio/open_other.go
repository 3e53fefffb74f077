//go:build !linux

package directio

import "errors"

// Open returns errors.ErrUnsupported: direct writes are implemented only on Linux.
func Open(name string) (File, error) { return nil, errors.ErrUnsupported }
