package storage

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/shortage"
)

// The reserve is disk space kept for the node's own needs. Half of it is held in ballast files,
// because other programs can fill the disk between two polls:
//
//	           Free                         ballast
//	+------------------------------+--+--+--+--+--+--+--+--+
//	|      producers write         |  |  |  |  |  |  |  |  |     Space.Low while both
//	+------------------------------+--+--+--+--+--+--+--+--+     together are below Reserve
//	                                 reserve/16 each, 8 of them
//
// A piece is deleted when less than one piece is free, and when a write by the journal, a log
// or Pebble fails for lack of space. The write then resumes. That is safe because such a write
// reports how many bytes it accepted and loses none. A failed sync is never retried.
//
// Only rejecting producers below a threshold would not be enough: a fast writer fills the disk
// before the next poll, and the journal fails. Releasing all ballast at the threshold would
// just hand it to that writer.
//
// With Config.GrowBallast the pieces have the same size, but their number follows the use of
// the store (growth.go).
const (
	reserveDir    = "reserve"
	ballastSuffix = ".ballast"
	ballastPieces = 8  // number of files that hold reserved disk space; together half of the reserve
	rebuildDelay  = 10 // polls to wait before recreating those files after the disk was full
)

// Space describes the disk space available to a node.
type Space struct {
	Free    int64 // bytes available in the file system
	Ballast int64 // bytes in files that the store deletes when the disk is full
	Reserve int64 // Config.Reserve
	// Low is set when Free plus Ballast falls below Reserve, and cleared when it is an eighth
	// above Reserve. It is also set from a write that found the disk full until the ballast is
	// rebuilt.
	Low bool
}

// Left returns how many bytes the node can still write.
func (s Space) Left() int64 { return s.Free + s.Ballast }

type reserve struct {
	fs     FS // not wrapped in reserveFS
	root   string
	size   int64 // 0 disables the reserve
	piece  int64
	grows  bool // Config.GrowBallast
	growth *growth
	onFull func()
	logger *zap.Logger

	mu struct {
		sync.Mutex
		pieces  []int // numbers of the files that exist
		reached int   // the most pieces that existed at once; see resume
		found   bool  // pieces was read from the directory
		met     bool  // the disk was full since the ballast was last complete
		patient int   // polls to wait before the next piece is created
		low     bool
	}
}

func newReserve(cfg Config) *reserve {
	return &reserve{
		fs: cfg.FS, root: cfg.Dir, size: cfg.Reserve, piece: cfg.Reserve / (2 * ballastPieces) &^ (pageSize - 1),
		grows: cfg.GrowBallast && cfg.Reserve > 0, growth: new(growth), onFull: cfg.OnFull, logger: cfg.Logger,
	}
}

func (r *reserve) path(piece int) string {
	return r.fs.PathJoin(r.root, reserveDir, strconv.Itoa(piece)+ballastSuffix)
}

// resume records the use of a store that was just opened.
//
// A store that restarts on a full disk has lost ballast, and how much is not recorded. It counts
// on what an eighth of its use calls for. That is never more than it had: it stops taking
// records before its use outgrows the ballast that far.
func (r *reserve) resume(use int64) {
	r.growth.use.Add(use)
	if r.grows {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.reachLocked(piecesFor(use/8, r.piece))
	}
}

// addUse records that the store holds more bytes. It does not block.
func (r *reserve) addUse(bytes int64) {
	use := r.growth.use.Add(bytes)
	if r.grows && r.onFull != nil && piecesFor(use, r.piece) > piecesFor(use-bytes, r.piece) {
		r.onFull()
	}
}

func (r *reserve) reachLocked(pieces int) {
	if r.grows && pieces > r.mu.reached {
		r.mu.reached = pieces
		r.growth.backed.Store(2 * int64(pieces) * r.piece)
	}
}

// wantedLocked returns the number of pieces in a complete ballast.
func (r *reserve) wantedLocked() int {
	if !r.grows {
		return ballastPieces
	}
	return max(r.mu.reached, piecesFor(r.growth.use.Load(), r.piece))
}

// poll adds or deletes files that hold reserved disk space (ballast) as needed and returns the
// available space.
func (r *reserve) poll() (Space, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	free, err := r.free()
	if err != nil || r.size == 0 {
		return Space{Free: free}, err
	}
	r.findLocked()
	wanted := r.wantedLocked()
	for again := true; again; {
		again = r.adjustLocked(free, wanted) && r.grows // a growing ballast must keep up with a writer
		if free, err = r.free(); err != nil {
			return Space{}, err
		}
	}
	s := Space{Free: free, Ballast: int64(len(r.mu.pieces)) * r.piece, Reserve: r.size}
	r.mu.met = r.mu.met && len(r.mu.pieces) < wanted
	r.mu.low = s.Left() < s.Reserve || r.mu.met || r.mu.low && s.Left() < s.Reserve+s.Reserve/8
	s.Low = r.mu.low
	r.growth.cramped.Store(s.Low && r.grows && r.mu.reached < ballastPieces)
	return s, nil
}

// adjustLocked adds or deletes at most one piece, and reports whether it added one and wants
// another.
func (r *reserve) adjustLocked(free int64, wanted int) (more bool) {
	room := r.size/2 + 2*r.piece
	if r.grows {
		room = 3 * r.piece // it must also grow while replication fills the disk
	}
	switch have := len(r.mu.pieces); {
	case free < r.piece && have > 0:
		r.dropLocked()
	case have >= wanted || free < room:
	case r.mu.patient > 0:
		r.mu.patient--
	default:
		if err := r.addLocked(); err != nil {
			r.mu.patient = rebuildDelay
			r.logger.Warn("cannot create a ballast file for the disk reserve", zap.String("dir", r.root), zap.Error(err))
			return false
		}
		return len(r.mu.pieces) < wanted
	}
	return false
}

func (r *reserve) free() (int64, error) {
	usage, err := r.fs.GetDiskUsage(r.root)
	if err != nil {
		return 0, fmt.Errorf("storage: free space of %s: %w", r.root, err)
	}
	return int64(min(usage.AvailBytes, 1<<62)), nil
}

// releaseBallast deletes one file of reserved space after a write found the disk full, and
// reports whether there was one.
func (r *reserve) releaseBallast() bool {
	if r.size == 0 {
		return false
	}
	r.mu.Lock()
	r.findLocked()
	r.mu.met, r.mu.patient = true, rebuildDelay
	gave := r.dropLocked()
	r.mu.Unlock()
	if r.onFull != nil {
		r.onFull()
	}
	return gave
}

// findLocked finds the files of reserved space that an earlier process left, and removes those
// that are sparse or have the wrong size.
func (r *reserve) findLocked() {
	if r.mu.found {
		return
	}
	r.mu.found = true
	for i := range ballastPieces {
		info, err := r.fs.Stat(r.path(i))
		switch {
		case err != nil:
		case info.Size() == r.piece && !isSparse(info, r.piece):
			r.mu.pieces = append(r.mu.pieces, i)
		default:
			_ = r.fs.Remove(r.path(i)) // on failure it is overwritten later
		}
	}
	r.reachLocked(len(r.mu.pieces))
}

func (r *reserve) dropLocked() bool {
	n := len(r.mu.pieces)
	if n == 0 {
		return false
	}
	piece := r.mu.pieces[n-1]
	r.mu.pieces = r.mu.pieces[:n-1]
	if err := r.fs.Remove(r.path(piece)); err != nil && !isMissing(err) {
		r.logger.Error("cannot delete a ballast file to free disk space", zap.String("file", r.path(piece)), zap.Error(err))
		return false
	}
	return true
}

// addLocked creates a file of reserved space and syncs it and its name, so that a node
// restarting on a full disk after a power loss still has that space.
func (r *reserve) addLocked() error {
	dir := r.fs.PathJoin(r.root, reserveDir)
	if err := r.fs.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	piece := 0
	for slices.Contains(r.mu.pieces, piece) {
		piece++
	}
	f, err := r.fs.Create(r.path(piece), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	err = r.fill(f, piece)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(err, r.fs.Remove(r.path(piece)))
	}
	r.mu.pieces = append(r.mu.pieces, piece)
	r.reachLocked(len(r.mu.pieces))
	return errors.Join(syncDir(r.fs, dir), syncDir(r.fs, r.root))
}

// fill allocates the space of one reserve file, by preallocation or else by writing
// incompressible data.
func (r *reserve) fill(f vfs.File, piece int) error {
	if runtime.GOOS == "linux" {
		err := f.Preallocate(0, r.piece)
		if err == nil && isAllocated(f, r.piece) {
			return r.fs.Truncate(r.path(piece), r.piece)
		}
		if isNoSpace(err) {
			return err
		}
	}
	buf := make([]byte, 64<<10)
	x := uint64(piece)*0x9e3779b97f4a7c15 + 1
	for left := r.piece; left > 0; {
		for i := range buf { // xorshift
			x ^= x << 13
			x ^= x >> 7
			x ^= x << 17
			buf[i] = byte(x)
		}
		n, err := f.Write(buf[:min(left, int64(len(buf)))])
		if err != nil {
			return err
		}
		left -= int64(n)
	}
	return nil
}

// isAllocated reports whether f occupies size bytes. On ZFS, fallocate succeeds
// without allocating anything.
func isAllocated(f vfs.File, size int64) bool {
	info, err := f.Stat()
	return err == nil && !isSparse(info, size)
}

// checkRoom returns ENOSPC if writing size bytes is known to use the reserve.
func (r *reserve) checkRoom(size int64) error {
	if r.size == 0 {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	free, err := r.free()
	if left := free + int64(len(r.mu.pieces))*r.piece; err == nil && left-size < r.size {
		return fmt.Errorf("%d bytes are left and %d are reserved: %w", left, r.size, syscall.ENOSPC)
	}
	return nil
}

// isNoSpace reports whether err means that the disk is full or a quota is exceeded.
func isNoSpace(err error) bool {
	return shortage.OfSpace(err)
}

// reserveFS deletes files of reserved space (ballast) when a write finds the disk full. All
// writes to the data directory go through it.
type reserveFS struct {
	FS
	reserve *reserve
}

// retry retries f while it fails for lack of space and reserved space can be freed.
func (fs reserveFS) retry(f func() error) {
	for isNoSpace(f()) && fs.reserve.releaseBallast() {
	}
}

func (fs reserveFS) Create(name string, c vfs.DiskWriteCategory) (f vfs.File, err error) {
	fs.retry(func() error { f, err = fs.FS.Create(name, c); return err })
	return fs.file(f, err)
}

func (fs reserveFS) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (f vfs.File, err error) {
	fs.retry(func() error { f, err = fs.FS.OpenReadWrite(name, c, opts...); return err })
	return fs.file(f, err)
}

func (fs reserveFS) ReuseForWrite(from, to string, c vfs.DiskWriteCategory) (f vfs.File, err error) {
	fs.retry(func() error { f, err = fs.FS.ReuseForWrite(from, to, c); return err })
	return fs.file(f, err)
}

func (fs reserveFS) Link(from, to string) (err error) {
	fs.retry(func() error { err = fs.FS.Link(from, to); return err })
	return err
}

func (fs reserveFS) Rename(from, to string) (err error) {
	fs.retry(func() error { err = fs.FS.Rename(from, to); return err })
	return err
}

func (fs reserveFS) Truncate(name string, size int64) (err error) {
	fs.retry(func() error { err = fs.FS.Truncate(name, size); return err })
	return err
}

func (fs reserveFS) MkdirAll(dir string, perm os.FileMode) (err error) {
	fs.retry(func() error { err = fs.FS.MkdirAll(dir, perm); return err })
	return err
}

func (fs reserveFS) Unwrap() vfs.FS { return fs.FS }

func (fs reserveFS) file(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return reserveFile{f, fs}, nil
}

type reserveFile struct {
	vfs.File
	fs reserveFS
}

// unreserved returns f without retries or the use of reserved space, for writes that may fail on
// a full disk.
func unreserved(f vfs.File) vfs.File {
	if r, ok := f.(retryFile); ok {
		f = r.File
	}
	if r, ok := f.(reserveFile); ok {
		return r.File
	}
	return f
}

// Write resumes a short write after freeing reserved space. It counts as use, because it serves
// databases, snapshots and other files beside the logs.
func (f reserveFile) Write(b []byte) (done int, err error) {
	f.fs.reserve.addUse(int64(len(b)))
	f.fs.retry(func() error {
		var n int
		n, err = f.File.Write(b[done:])
		done += n
		return err
	})
	return done, err
}

func (f reserveFile) WriteAt(b []byte, off int64) (done int, err error) {
	f.fs.retry(func() error {
		var n int
		n, err = f.File.WriteAt(b[done:], off+int64(done))
		done += n
		return err
	})
	return done, err
}

func (f reserveFile) Preallocate(off, length int64) (err error) {
	f.fs.retry(func() error { err = f.File.Preallocate(off, length); return err })
	return err
}
