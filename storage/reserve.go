package storage

import (
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"strconv"
	"sync"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/disk/fsync"
	"github.com/stelelog/stele/internal/disk/shortage"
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
// When a write by the journal, a log or Pebble fails for lack of space, the last file is
// shortened by what the write needs, and the write resumes. That is safe because such a write
// reports how many bytes it accepted and loses none. A failed sync is never retried.
//
// Whatever is released belongs to any program that takes it first, so little is released
// without a write that needs it: an eighth, when the disk is nearly full, for syncs that
// allocate. A running store waits for space rather than use the last quarter, which is for the
// next start.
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
	// maxRelease bounds the first release for a large write, which proceeds in parts.
	maxRelease = 1 << 20
)

// Space describes the disk space available to a node.
type Space struct {
	Free    int64 // bytes available in the file system
	Ballast int64 // bytes in files that the store releases when the disk is full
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
		sizes   [ballastPieces]int64 // of the files; 0 for a missing one
		reached int                  // the most pieces that existed at once; see resume
		found   bool                 // sizes was read from the directory
		peak    int64                // the most ballast since Open
		running bool                 // writes wait for space; see Store.RetryShortages
		wasFull bool                 // the disk was full since the ballast was last complete
		backoff int                  // polls to wait before the next piece is created
		low     bool
	}
}

func newReserve(cfg Config) *reserve {
	return &reserve{
		fs:     cfg.FS,
		root:   cfg.Dir,
		size:   cfg.Reserve,
		piece:  cfg.Reserve / (2 * ballastPieces) &^ (pageSize - 1),
		grows:  cfg.GrowBallast && cfg.Reserve > 0,
		growth: new(growth),
		onFull: cfg.OnFull,
		logger: cfg.Logger,
	}
}

func (r *reserve) path(piece int) string {
	return r.fs.PathJoin(r.root, reserveDir, strconv.Itoa(piece)+ballastSuffix)
}

// resume records the use of a store that was just opened.
//
// A store that restarts on a full disk has lost an unknown amount of ballast. It assumes that it
// had the ballast for an eighth of its use. That is never an overestimate, because the store stops
// accepting records before its use outgrows the ballast that far.
func (r *reserve) resume(use int64) {
	r.growth.use.Add(use)
	if r.grows {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.reachLocked(piecesFor(use/8, r.piece))
	}
}

// keepForRestart makes the reserve keep the last quarter of its ballast.
func (r *reserve) keepForRestart() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.running = true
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

func (r *reserve) ballastLocked() (bytes int64) {
	for _, size := range r.mu.sizes {
		bytes += size
	}
	return bytes
}

// noteBallastLocked is called when the ballast may have grown.
func (r *reserve) noteBallastLocked() {
	r.mu.peak = max(r.mu.peak, r.ballastLocked())
	r.reachLocked(int((r.mu.peak + r.piece - 1) / r.piece))
}

// wantedLocked returns the number of pieces in a complete ballast.
func (r *reserve) wantedLocked() int {
	if !r.grows {
		return ballastPieces
	}
	return max(r.mu.reached, piecesFor(r.growth.use.Load(), r.piece))
}

// poll adds or releases reserved disk space (ballast) as needed and returns the available space.
func (r *reserve) poll() (Space, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	free, err := r.free()
	if err != nil {
		return Space{}, err
	}
	if r.size == 0 {
		r.growth.setLeft(free)
		return Space{Free: free}, nil
	}

	r.findLocked()
	wanted := int64(r.wantedLocked()) * r.piece
	for again := true; again; {
		again = r.adjustLocked(free, wanted) && r.grows // a growing ballast must keep up with a writer
		if free, err = r.free(); err != nil {
			return Space{}, err
		}
	}

	s := Space{Free: free, Ballast: r.ballastLocked(), Reserve: r.size}
	r.mu.wasFull = r.mu.wasFull && s.Ballast < wanted
	stillLow := r.mu.low && s.Left() < s.Reserve+s.Reserve/8
	r.mu.low = s.Left() < s.Reserve || r.mu.wasFull || stillLow
	s.Low = r.mu.low

	r.growth.setLeft(s.Left())
	r.growth.replayLimit.Store(r.backed(r.size) / 8)
	r.growth.low.Store(s.Low)
	r.growth.cramped.Store(s.Low && r.grows && r.mu.reached < ballastPieces)
	return s, nil
}

// adjustLocked adds or releases at most one piece, and reports whether it added one and wants
// another. wanted is in bytes.
func (r *reserve) adjustLocked(free, wanted int64) (more bool) {
	room := r.size/2 + 2*r.piece
	complete := wanted
	if r.grows {
		room = 3 * r.piece // it must also grow while replication fills the disk
		complete = int64(r.mu.reached) * r.piece
	}

	switch have := r.ballastLocked(); {
	case free < complete/8:
		r.releaseLocked(have - complete/8*7)
	case have >= wanted || free < room:
	case r.mu.backoff > 0:
		r.mu.backoff--
	default:
		if err := r.addLocked(); err != nil {
			r.mu.backoff = rebuildDelay
			r.logger.Warn("cannot create a ballast file for the disk reserve", zap.String("dir", r.root), zap.Error(err))
			return false
		}
		return r.ballastLocked() < wanted
	}
	return false
}

func (r *reserve) free() (int64, error) { return availableBytes(r.fs, r.root) }

func availableBytes(fsys FS, dir string) (int64, error) {
	usage, err := fsys.GetDiskUsage(dir)
	if err != nil {
		return 0, fmt.Errorf("storage: free space of %s: %w", dir, err)
	}
	return int64(min(usage.AvailBytes, 1<<62)), nil
}

// releaseBallast releases up to the given bytes of reserved space after a write found the disk
// full, and reports whether there was any.
func (r *reserve) releaseBallast(bytes int64) bool {
	r.mu.Lock()
	r.findLocked()
	r.mu.wasFull = true
	r.mu.backoff = rebuildDelay
	if r.mu.running {
		bytes = min(bytes, r.ballastLocked()-pageAlign(r.mu.peak/4))
	}
	released := r.releaseLocked(bytes)
	r.mu.Unlock()

	if r.onFull != nil {
		r.onFull()
	}
	return released
}

// findLocked finds the files of reserved space that an earlier process left, and removes those
// that are sparse or too large.
func (r *reserve) findLocked() {
	if r.mu.found {
		return
	}
	r.mu.found = true

	for i := range ballastPieces {
		info, err := r.fs.Stat(r.path(i))
		switch {
		case err != nil:
		case info.Size() > 0 && info.Size() <= r.piece && !isSparse(info, info.Size()):
			r.mu.sizes[i] = info.Size()
		default:
			_ = r.fs.Remove(r.path(i)) // on failure it is overwritten later
		}
	}
	r.noteBallastLocked()
}

// releaseLocked shortens the last file by the given bytes, or deletes it if nothing would remain.
// It reports whether that freed anything.
func (r *reserve) releaseLocked(bytes int64) bool {
	piece := ballastPieces - 1
	for piece >= 0 && r.mu.sizes[piece] == 0 {
		piece--
	}
	if piece < 0 || bytes <= 0 {
		return false
	}

	rest := (r.mu.sizes[piece] - bytes) &^ (pageSize - 1)
	if rest > 0 && r.fs.Truncate(r.path(piece), rest) == nil {
		r.mu.sizes[piece] = rest
		return true
	}

	r.mu.sizes[piece] = 0
	if err := r.fs.Remove(r.path(piece)); err != nil && !isMissing(err) {
		r.logger.Error("cannot delete a ballast file to free disk space", zap.String("file", r.path(piece)), zap.Error(err))
		return false
	}
	return true
}

// addLocked creates the first missing or shortened file of reserved space and syncs it and its
// name, so that a node restarting on a full disk after a power loss still has that space.
func (r *reserve) addLocked() error {
	dir := r.fs.PathJoin(r.root, reserveDir)
	if err := r.fs.MkdirAll(dir, dirMode); err != nil {
		return err
	}

	piece := 0
	for r.mu.sizes[piece] == r.piece {
		piece++
	}
	f, err := r.fs.Create(r.path(piece), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	r.mu.sizes[piece] = 0

	err = r.fill(f, piece)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(err, r.fs.Remove(r.path(piece)))
	}

	r.mu.sizes[piece] = r.piece
	r.noteBallastLocked()
	return errors.Join(fsync.Dir(r.fs, dir), fsync.Dir(r.fs, r.root))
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
	if left := free + r.ballastLocked(); err == nil && left-size < r.size {
		return fmt.Errorf("%d bytes are left and %d are reserved: %w", left, r.size, syscall.ENOSPC)
	}
	return nil
}

// backed implements Store.BackedReserve.
func (r *reserve) backed(reserve int64) int64 {
	if backed := r.growth.backed.Load(); backed > 0 {
		return min(backed, reserve)
	}
	return reserve
}

// spares implements filewatch.Disk.Spares. It keeps 5/16 of the reserve. That is less than the 3/8 at which leaders
// refuse removals, so the files that those cause have room too, and more than the 9/32 that a new leader needs.
func (r *reserve) spares(bytes int64) bool {
	if r.size == 0 {
		return true
	}

	needed := bytes + r.backed(r.size)/16*5
	free, err := r.free()
	if err != nil || free >= needed { // the write itself shows whether an unmeasured disk has space
		return true
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.findLocked()
	return free+r.ballastLocked() >= needed
}

// isNoSpace reports whether err means that the disk is full or a quota is exceeded.
func isNoSpace(err error) bool {
	return shortage.OfSpace(err)
}

// reserveFS releases reserved space (ballast) when a write finds the disk full. All
// writes to the data directory go through it.
type reserveFS struct {
	FS
	reserve *reserve
}

// retry retries f, which writes about size bytes, while it fails for lack of space and reserved
// space can be freed. The releases grow slowly, for file systems that need more than was written
// or free space in large units.
func (fs reserveFS) retry(size int, f func() error) {
	need := min(pageAlign(int64(size)), maxRelease) + pageSize
	for released := int64(0); isNoSpace(f()); {
		bytes := max(need, released/4)
		released += bytes
		if !fs.reserve.releaseBallast(bytes) {
			return
		}
	}
}

func (fs reserveFS) Lock(name string) (lock io.Closer, err error) {
	fs.retry(0, func() error { lock, err = fs.FS.Lock(name); return err })
	return lock, err
}

func (fs reserveFS) Create(name string, c vfs.DiskWriteCategory) (f vfs.File, err error) {
	fs.retry(0, func() error { f, err = fs.FS.Create(name, c); return err })
	return fs.file(f, err)
}

func (fs reserveFS) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (f vfs.File, err error) {
	fs.retry(0, func() error { f, err = fs.FS.OpenReadWrite(name, c, opts...); return err })
	return fs.file(f, err)
}

func (fs reserveFS) ReuseForWrite(from, to string, c vfs.DiskWriteCategory) (f vfs.File, err error) {
	fs.retry(0, func() error { f, err = fs.FS.ReuseForWrite(from, to, c); return err })
	return fs.file(f, err)
}

func (fs reserveFS) Link(from, to string) (err error) {
	fs.retry(0, func() error { err = fs.FS.Link(from, to); return err })
	return err
}

func (fs reserveFS) Rename(from, to string) (err error) {
	fs.retry(0, func() error { err = fs.FS.Rename(from, to); return err })
	return err
}

func (fs reserveFS) Truncate(name string, size int64) (err error) {
	fs.retry(0, func() error { err = fs.FS.Truncate(name, size); return err })
	return err
}

func (fs reserveFS) MkdirAll(dir string, perm os.FileMode) (err error) {
	fs.retry(0, func() error { err = fs.FS.MkdirAll(dir, perm); return err })
	return err
}

func (fs reserveFS) Unwrap() vfs.FS { return fs.FS }

func (fs reserveFS) file(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return reserveFile{f, fs}, nil
}

// A reserveFile releases no reserved space for Preallocate, which no writer depends on.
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
	f.fs.retry(len(b), func() error {
		var n int
		n, err = f.File.Write(b[done:])
		done += n
		return err
	})
	return done, err
}

func (f reserveFile) WriteAt(b []byte, off int64) (done int, err error) {
	f.fs.retry(len(b), func() error {
		var n int
		n, err = f.File.WriteAt(b[done:], off+int64(done))
		done += n
		return err
	})
	return done, err
}
