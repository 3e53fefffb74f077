// Package slowdisk gives a child process a file system whose device has a limited
// bandwidth. It needs Linux, root, mkfs.ext4, FUSE and a free loop device.
//
//	child:   ext4 → loop device → a FUSE mount of one file
//	parent:  FUSE server, which delays reads and writes → an image file
//
// The limit lies below the page cache, so it also holds for the kernel's background
// writeback, which a version 1 cgroup does not limit. Flushes sync the image file.
//
// The mounts exist only in the child's mount namespace. The kernel removes them and
// frees the loop device when the child exits, even if it is killed. The parent never
// uses the file system that it serves, so it cannot wait for itself.
package slowdisk

import (
	"sync"
	"time"
)

// burst is the longest idle time that later transfers may make up for. It absorbs
// the delays of timers and flushes.
const burst = 20 * time.Millisecond

// A pacer schedules transfers one after another at a fixed rate.
type pacer struct {
	bytesPerSecond float64

	mu   sync.Mutex
	last time.Time // the end of the last transfer
}

// schedule returns the time at which a transfer that arrives now may complete.
func (p *pacer) schedule(now time.Time, bytes int) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	if earliest := now.Add(-burst); p.last.Before(earliest) {
		p.last = earliest
	}
	p.last = p.last.Add(time.Duration(float64(bytes) / p.bytesPerSecond * float64(time.Second)))
	return p.last
}
