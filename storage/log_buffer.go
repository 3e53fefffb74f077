package storage

import (
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/stelelog/stele/internal/disk/directio"
)

const (
	blockClasses = 9 // block sizes are powers of two, from one page up
	maxBlock     = pageSize << (blockClasses - 1)

	// Limits for one log, in bytes.
	maxHeld      = 64 << 10  // waiting for a file to be opened
	maxUnwritten = 4 << 20   // waiting for the background writer
	maxCached    = 8 << 20   // written, and kept for readers
	minCached    = 128 << 10 // kept for a reader that may not return
)

// bufferPool bounds the memory of all logBuffers of a store.
type bufferPool struct {
	limit int64 // in bytes; 0 disables buffering
	used  atomic.Int64
	logs  atomic.Int64            // buffers that are not empty
	free  [blockClasses]sync.Pool // of *[]byte
}

func (p *bufferPool) reserve(size int) bool {
	if p.used.Add(int64(size)) > p.limit {
		p.used.Add(-int64(size))
		return false
	}
	return true
}

// share returns the most that one log may hold. Buffers are half full on average,
// so the shares add up to more than the limit.
func (p *bufferPool) share() int {
	return int(min(maxHeld, p.limit*3/2/max(p.logs.Load(), 1)))
}

// blockClass returns the class of the largest block of at most size bytes, or of
// the smallest block if there is none.
func blockClass(size int64) int {
	return bits.Len64(uint64(min(max(size, pageSize), maxBlock)/pageSize)) - 1
}

// get returns aligned memory, or nil if that would exceed the limit.
func (p *bufferPool) get(class int) *[]byte {
	if !p.reserve(pageSize << class) {
		return nil
	}
	if mem, ok := p.free[class].Get().(*[]byte); ok {
		return mem
	}
	mem := directio.Alloc(pageSize << class)
	return &mem
}

func (p *bufferPool) release(b *block) {
	size := int64(cap(b.data))
	if b.mem != nil {
		size = int64(len(*b.mem))
		p.free[blockClass(size)].Put(b.mem)
	}
	p.used.Add(-size)
}

// block is a range of a segment in memory. Its bytes never change once appended.
type block struct {
	seg  *segment
	pos  int64 // of data[0] in the segment
	data []byte
	// mem is the pooled memory of a log that uses direct I/O, in which data has the same
	// alignment as in the file. It is nil for frames that only wait for a file to be opened.
	mem *[]byte
}

func (b *block) end() int64 { return b.pos + int64(len(b.data)) }

func (b *block) full() bool { return len(b.data) == cap(b.data) }

// unwritten returns the suffix of the block that is not in the file.
func (b *block) unwritten() []byte {
	return b.data[min(max(b.seg.written.Load(), b.pos), b.end())-b.pos:]
}

// logBuffer is the end of a log in memory. It is safe for concurrent use.
//
//  1. The blocks are contiguous and end where the log ends.
//  2. Everything before the first block is in the files.
//  3. Only the active segment has unwritten bytes.
//  4. Blocks are removed only under Log.flushing, so its holder may use their
//     data without mu.
type logBuffer struct {
	pool *bufferPool

	mu struct {
		sync.RWMutex
		blocks    []block
		discarded bool // the log was closed with unwritten bytes
	}
}

func (b *logBuffer) pushLocked(k block) {
	if len(b.mu.blocks) == 0 {
		b.pool.logs.Add(1)
	}
	b.mu.blocks = append(b.mu.blocks, k)
}

// hold keeps p, the bytes at pos, in memory instead of writing them. It reports false if the log
// is buffering for direct I/O or has used up its share of the pool.
func (b *logBuffer) hold(s *segment, pos int64, p []byte) bool {
	b.mu.Lock()
	defer b.mu.Unlock()

	k := block{seg: s, pos: pos}
	n := len(b.mu.blocks)
	if n > 0 {
		k = b.mu.blocks[n-1]
	}
	size := len(k.data) + len(p)
	if k.mem != nil || k.seg != s || size > b.pool.share() {
		return false
	}

	if size > cap(k.data) {
		size += len(k.data) / 2
		if !b.pool.reserve(size - cap(k.data)) {
			return false
		}
		k.data = append(make([]byte, 0, size), k.data...)
	}

	k.data = append(k.data, p...)
	if n > 0 {
		b.mu.blocks[n-1] = k
	} else {
		b.pushLocked(k)
	}
	return true
}

// fill appends a prefix of p at pos, adding a block of the given size class if needed. It
// returns the prefix's length, which is 0 if a limit was reached, and whether the block is now
// full.
func (b *logBuffer) fill(s *segment, pos int64, p []byte, class int) (n int, full bool) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if !b.hasSpaceLocked(s) {
		if pos-s.written.Load() >= maxUnwritten {
			return 0, false
		}
		mem := b.pool.get(class)
		if mem == nil {
			return 0, false
		}
		b.pushLocked(block{seg: s, pos: pos, data: (*mem)[pos%pageSize:][:0], mem: mem})
	}

	k := &b.mu.blocks[len(b.mu.blocks)-1]
	n = min(len(p), cap(k.data)-len(k.data))
	k.data = append(k.data, p[:n]...)
	return n, k.full()
}

func (b *logBuffer) hasSpaceLocked(s *segment) bool {
	if len(b.mu.blocks) == 0 {
		return false
	}
	k := &b.mu.blocks[len(b.mu.blocks)-1]
	return k.seg == s && k.mem != nil && !k.full()
}

func (b *logBuffer) empty() bool {
	b.mu.RLock()
	defer b.mu.RUnlock()
	return len(b.mu.blocks) == 0
}

// streaming reports whether the last block is for direct I/O and has space left.
func (b *logBuffer) streaming() bool {
	b.mu.RLock()
	defer b.mu.RUnlock()
	n := len(b.mu.blocks)
	return n > 0 && b.hasSpaceLocked(b.mu.blocks[n-1].seg)
}

// pending returns the blocks that have unwritten bytes.
func (b *logBuffer) pending() []block {
	b.mu.RLock()
	defer b.mu.RUnlock()
	return slices.Clone(b.mu.blocks[b.writtenLocked():])
}

// writtenLocked returns the number of blocks that are entirely in the files.
func (b *logBuffer) writtenLocked() int {
	n := len(b.mu.blocks)
	for n > 0 && len(b.mu.blocks[n-1].unwritten()) > 0 {
		n--
	}
	return n
}

// shrink removes written blocks, oldest first, until at most keep bytes of them
// are left. It keeps none while the pool is short of memory.
func (b *logBuffer) shrink(keep int) {
	b.mu.Lock()
	defer b.mu.Unlock()

	n := b.writtenLocked()
	keep = min(keep, int(min(b.pool.limit/2/max(b.pool.logs.Load(), 1), maxCached)))
	if b.pool.used.Load() > b.pool.limit/8*7 {
		keep = 0
	}

	for ; n > 0 && b.mu.blocks[n-1].mem != nil; n-- {
		keep -= len(*b.mu.blocks[n-1].mem)
		if keep < 0 {
			break
		}
	}
	b.removeLocked(n)
}

// discard removes all blocks, written or not.
func (b *logBuffer) discard() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.writtenLocked() < len(b.mu.blocks) {
		b.mu.discarded = true
	}
	b.removeLocked(len(b.mu.blocks))
}

func (b *logBuffer) removeLocked(n int) {
	for i := range n {
		b.pool.release(&b.mu.blocks[i])
	}
	b.mu.blocks = slices.Delete(b.mu.blocks, 0, n)
	if n > 0 && len(b.mu.blocks) == 0 {
		b.pool.logs.Add(-1)
	}
}

// read fills the suffix of p that is in memory, where p is the range of s at off.
// It returns the length of the remaining prefix, which is in the file.
func (b *logBuffer) read(s *segment, p []byte, off int64) (inFile int, err error) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	if b.mu.discarded {
		return 0, ErrClosed
	}

	for _, k := range slices.Backward(b.mu.blocks) {
		from := max(k.pos, off)
		to := off + int64(len(p))
		if k.seg == s && from < to && to <= k.end() {
			copy(p[from-off:], k.data[from-k.pos:])
			p = p[:from-off]
		}
	}
	return len(p), nil
}
