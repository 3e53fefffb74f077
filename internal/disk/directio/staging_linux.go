package directio

import (
	"bytes"
	"os"
	"sync"
	"syscall"
)

// A direct write from ordinary memory reaches the device as a list of scattered pages, which a
// virtual disk may handle one at a time. A large write is therefore first copied to a staging
// buffer in a huge page, which is contiguous in physical memory. The buffers are mapped outside
// the Go heap, so that the host's own memory keeps its page size.
const (
	hugePageBytes = 2 << 20
	stagingBytes  = 1 << 20 // of one buffer
	stagingCount  = 8       // buffers per process; only those that were used are resident
	minStaged     = 32 << 10
)

// A stagingPool holds the free staging buffers.
type stagingPool struct {
	mu   sync.Mutex
	free [][]byte
}

// processPool is shared by all files and is never unmapped.
var processPool = sync.OnceValue(func() *stagingPool {
	setting, _ := os.ReadFile("/sys/kernel/mm/transparent_hugepage/enabled")
	if !hugePagesEnabled(setting) {
		return new(stagingPool)
	}
	return newStagingPool(mapHugePages(stagingCount*stagingBytes), stagingBytes)
})

func hugePagesEnabled(setting []byte) bool {
	return bytes.Contains(setting, []byte("[always]")) || bytes.Contains(setting, []byte("[madvise]"))
}

// mapHugePages returns memory for which the kernel prefers huge pages, or nil if it refuses.
func mapHugePages(size int) []byte {
	mem, err := syscall.Mmap(-1, 0, size+hugePageBytes, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_PRIVATE|syscall.MAP_ANON)
	if err != nil {
		return nil
	}
	aligned := mem[-address(mem)%hugePageBytes:][:size]
	if syscall.Madvise(aligned, syscall.MADV_HUGEPAGE) != nil {
		_ = syscall.Munmap(mem) // fails only for memory that is not mapped
		return nil
	}
	return aligned
}

// newStagingPool divides mem into buffers of size bytes.
func newStagingPool(mem []byte, size int) *stagingPool {
	p := new(stagingPool)
	for ; len(mem) >= size; mem = mem[size:] {
		p.free = append(p.free, mem[:size:size])
	}
	return p
}

// get returns the most recently used free buffer, or nil. It does not wait, because the writes
// that hold the buffers may be on a disk that has stalled.
func (p *stagingPool) get() []byte {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.free) == 0 {
		return nil
	}
	buf := p.free[len(p.free)-1]
	p.free = p.free[:len(p.free)-1]
	return buf
}

func (p *stagingPool) put(buf []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.free = append(p.free, buf)
}

// A stagedFile makes its large writes from a staging buffer, if one is free.
type stagedFile struct {
	File
	pool *stagingPool
}

func (f stagedFile) WriteAt(p []byte, off int64) (n int, err error) {
	var buf []byte
	if len(p) >= minStaged {
		buf = f.pool.get()
	}
	if buf == nil {
		return f.File.WriteAt(p, off)
	}
	defer f.pool.put(buf)
	for n < len(p) && err == nil {
		var written int
		written, err = f.File.WriteAt(buf[:copy(buf, p[n:])], off+int64(n))
		n += written
	}
	return n, err
}
