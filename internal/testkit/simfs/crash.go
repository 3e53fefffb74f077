package simfs

import (
	"maps"
	"math/rand/v2"
)

// Survival selects which unsynced state survives a crash.
type Survival int

const (
	// Strict is a power loss that loses all that was not synced.
	Strict Survival = iota
	// Random is a power loss in which the seed decides whether each unsynced sector, file size
	// and directory change is kept.
	Random
	// Lucky is a power loss just after a complete writeback. Only data that a failed sync
	// dropped is lost.
	Lucky
	// Kill ends only the process. The page cache survives but is still not durable, so a later
	// power loss can lose it.
	Kill
)

// Crash stops fs and returns the file system that the next process finds, with no lock held and
// all counters at zero. Every later operation on fs and its open files fails with ErrCrashed.
// Crashing fs again gives another random image of the same instant.
func (fs *FS) Crash(s Survival) *FS {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.crashed = true
	return fs.imageLocked(s)
}

// Image is like Crash, but leaves fs running; later changes are not in the image. Called from a
// Hook, it simulates a crash in the middle of an operation while letting the old process shut
// down cleanly.
func (fs *FS) Image(s Survival) *FS {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	return fs.imageLocked(s)
}

func (fs *FS) imageLocked(s Survival) *FS {
	img := fs.cloneLocked()
	if s == Kill {
		return img
	}
	kept := make([]bool, len(img.pending))
	switch s {
	case Random:
		kept = draw(fs.rng, len(img.pending))
	case Lucky:
		fill(kept)
	}
	img.settleNames(kept)
	settleTree(img.root, s, fs.rng)
	return img
}

// cloneLocked copies fs, its page cache and its un-synced state.
func (fs *FS) cloneLocked() *FS {
	img := New(fs.rng.Uint64())
	img.ticks, img.size = fs.ticks, fs.size
	seen := map[*inode]*inode{}
	var clone func(*inode) *inode
	clone = func(n *inode) *inode {
		if n == nil {
			return nil
		}
		if c := seen[n]; c != nil {
			return c
		}
		c := n.cloneContent()
		seen[n] = c
		for name, child := range n.entries {
			c.entries[name] = clone(child)
		}
		for name, child := range n.durable {
			c.durable[name] = clone(child)
		}
		return c
	}
	img.root = clone(fs.root)
	for _, c := range fs.pending {
		cc := &change{emptied: clone(c.emptied)}
		for _, e := range c.edits {
			cc.edits = append(cc.edits, edit{clone(e.dir), e.name, clone(e.node)})
		}
		for _, n := range c.nodes {
			cc.nodes = append(cc.nodes, clone(n))
		}
		img.pending = append(img.pending, cc)
	}
	return img
}

// settleTree reverts dir and everything below it to the state on disk, in name order. A file
// with two links is settled once.
func settleTree(dir *inode, s Survival, rng *rand.Rand) {
	dir.entries, dir.syncErr = maps.Clone(dir.durable), nil
	for _, name := range sortedKeys(dir.entries) {
		if n := dir.entries[name]; n.isDir() {
			settleTree(n, s, rng)
		} else {
			n.settle(s, rng)
		}
	}
}

// settle replaces the file's content with one possible state of the disk.
func (n *inode) settle(s Survival, rng *rand.Rand) {
	base := min(n.diskSize, n.minSize)
	cut := base < n.diskSize // a truncation is not durable
	size := n.size
	switch {
	case s == Strict, s == Random && cut && rng.IntN(2) == 0:
		// If the truncation is lost, so are the blocks allocated after it.
		size = n.diskSize
	case s == Random:
		size, cut = drawSize(rng, base, n.size), false
	default:
		cut = false
	}

	var open []int64
	sectors := 0
	for _, no := range sortedKeys(n.pages) {
		if n.pages[no].unsynced() != 0 {
			open = append(open, no)
			sectors += sectorsPerPage
		}
	}
	kept := make([]bool, sectors)
	if s == Random {
		kept = draw(rng, sectors)
	}
	for i, no := range open {
		pg := n.pages[no]
		mask := uint8(0)
		for sec := range sectorsPerPage {
			if kept[i*sectorsPerPage+sec] {
				mask |= 1 << sec
			}
		}
		if s == Lucky {
			mask = pg.dirty
		}
		n.settlePage(no, pg, mask&pg.unsynced(), base, cut)
	}
	n.toSync = nil
	n.trim(size)
}

// settlePage keeps the sectors of mask. If cut is set, the truncation to base was lost, along
// with everything written beyond it. Otherwise lost sectors beyond base read as zeros.
func (n *inode) settlePage(no int64, pg *page, mask uint8, base int64, cut bool) {
	in := int(max(0, min(base-no*pageSize, pageSize)))
	disk := pg.disk
	if cut {
		mask &= sectorsOf(0, in)
	} else if in < pageSize && disk != nil {
		disk = copyOf(disk)
		clear(disk[in:])
	}
	b := mix(disk, pg.cache, mask)
	*pg = page{cache: b, disk: b}
}

// trim sets the size on disk; nothing is un-synced afterwards.
func (n *inode) trim(size int64) {
	n.size, n.diskSize, n.minSize = size, size, size
	for no, pg := range n.pages {
		switch from := size - no*pageSize; {
		case from <= 0:
			delete(n.pages, no)
		case from < pageSize && pg.disk != nil:
			b := copyOf(pg.disk)
			clear(b[from:])
			pg.cache, pg.disk = b, b
		}
	}
}

// drawSize picks the size on disk of a file that grew: the old one, the new one, or a page
// boundary in between.
func drawSize(rng *rand.Rand, from, to int64) int64 {
	if from >= to {
		return to
	}
	switch rng.IntN(3) {
	case 0:
		return from
	case 1:
		return to
	}
	mid := from + rng.Int64N(to-from)
	return max(from, mid-mid%pageSize)
}

// draw decides for each of n unsynced changes, in order, whether it is kept. Independent
// choices would almost never lose just one sector of a large write, or keep just its beginning,
// so it picks a pattern first.
func draw(rng *rand.Rand, n int) []bool {
	kept := make([]bool, n)
	if n == 0 {
		return kept
	}
	switch rng.IntN(6) {
	case 0: // none
	case 1:
		fill(kept)
	case 2:
		fill(kept[:rng.IntN(n+1)])
	case 3:
		fill(kept)
		kept[rng.IntN(n)] = false
	default:
		for i := range kept {
			kept[i] = rng.IntN(2) == 0
		}
	}
	return kept
}

func fill(b []bool) {
	for i := range b {
		b[i] = true
	}
}
