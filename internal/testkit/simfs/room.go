package simfs

import "math"

// SetSize sets the size of the disk in bytes; 0 removes the limit. Creating or
// extending a file fails with ENOSPC when the disk is full, a write after as many
// whole pages as fit. The size may be less than the disk's contents, as if another
// program had filled it. Images have the same size.
func (fs *FS) SetSize(size int64) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.size = size
}

// roomLocked is how many bytes are free.
func (fs *FS) roomLocked() int64 {
	if fs.size == 0 {
		return math.MaxInt64
	}
	return max(0, fs.size-fs.usedLocked())
}

// usedLocked returns the disk space of all files, each counted once.
func (fs *FS) usedLocked() (sum int64) {
	if fs.named == nil {
		fs.named = []*inode{fs.root}
		seen := map[*inode]bool{}
		for i := 0; i < len(fs.named); i++ {
			for _, child := range fs.named[i].entries {
				if !seen[child] {
					seen[child] = true
					fs.named = append(fs.named, child)
				}
			}
		}
	}
	for _, n := range fs.named {
		sum += pagesOf(n.size)
	}
	return sum
}

// fitsLocked returns how far a file that is to end at end can be extended: to
// end, or less.
func (fs *FS) fitsLocked(n *inode, end int64) int64 {
	has := pagesOf(n.size)
	if fs.size == 0 || end <= has {
		return end
	}
	return min(end, has+fs.roomLocked()/pageSize*pageSize)
}

// pagesOf rounds up to whole pages.
func pagesOf(size int64) int64 { return (size + pageSize - 1) / pageSize * pageSize }
