// Package directio writes files without going through the page cache.
package directio

import (
	"io"
	"unsafe"
)

// Alignment is the required alignment, in bytes, of the address, length and file
// offset of a direct write.
const Alignment = 4096

// File is a file opened for direct writes.
type File = interface {
	io.WriterAt
	io.Closer
}

// Alloc returns size zero bytes at an aligned address.
func Alloc(size int) []byte {
	// The runtime aligns most allocations of whole pages, but does not promise to.
	if b := make([]byte, size); Aligned(b) {
		return b
	}
	b := make([]byte, size+Alignment)
	skip := int(-address(b) % Alignment)
	return b[skip : skip+size : skip+size]
}

// Aligned reports whether b starts at an aligned address.
func Aligned(b []byte) bool { return address(b)%Alignment == 0 }

func address(b []byte) uintptr { return uintptr(unsafe.Pointer(unsafe.SliceData(b))) }
