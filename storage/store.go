package storage

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/disk/filewatch"
	"github.com/stelelog/stele/internal/zapslog"
)

// ErrClosed is the error of a call on a closed Store or Log.
var ErrClosed = errors.New("storage: closed")

// Config configures a Store. Zero fields select their defaults.
type Config struct {
	// FS is the file system. The default is [DiskFS].
	FS FS
	// Dir is the data directory, which is created if necessary. It is required.
	Dir string
	// Name and Cluster are the names of the node and its cluster. A new directory stores them,
	// and later Opens must pass the same, unless Unbound allows others.
	Name    string
	Cluster string
	// Unbound, if not nil, is called when the directory has other names. It reports whether no cluster can know
	// the directory by the given identity. The directory then durably takes the configured names and a new nonce.
	// It keeps Identity.Genesis only if the cluster's name stays. Unbound is not meant for hosts.
	Unbound func(Identity) bool
	// JournalFileSize is the size in bytes at which the journal moves to another file: 16 KiB to
	// 1 GiB. The default is 128 MiB. A large write may exceed it.
	JournalFileSize int64
	// GrowJournal makes journal files start at 2 MiB, and grow to JournalFileSize with the data
	// that the store holds, but not beyond a 32nd of the disk space that [Store.Space] finds left.
	GrowJournal bool
	// SegmentSize is the size in bytes of a partition log segment: 4 KiB to 1 GiB. The default
	// is 64 MiB. Only nodes with the same size can compare segments.
	SegmentSize int64
	// MaxOpenFiles bounds the open segment files of all partition logs
	// together: 8 to 1,048,576. The default is a quarter of RLIMIT_NOFILE, at
	// most 16,384, or 1024 on systems without that limit. A quarter as many deleted
	// files may stay open while their space is freed.
	MaxOpenFiles int
	// LogBufferSize is the memory, in bytes, in which all logs together may keep
	// their newest entries: 0 to 1 GiB. With it, a topic's log needs no file before
	// its first record, logs beyond MaxOpenFiles batch their writes, and busy logs
	// write in the background. If Reserve is set, at most a quarter of that is
	// used. If zero, every Append writes to the log's file.
	LogBufferSize int64
	// Reserve is the disk space, in bytes, kept for the node's own operation: 1 MiB to 1 TiB,
	// or 0 for none. [Store.Space] allocates half of it as ballast files in Dir, which are
	// shortened when a write finds the disk full.
	Reserve int64
	// GrowBallast makes the ballast start at a sixteenth of Reserve. It grows to half of Reserve,
	// staying at least four times as large as the data that the store holds.
	GrowBallast bool
	// OnFull, if not nil, is called when a write finds the disk full and Reserve is set. It
	// runs on the writing goroutine and must not block. Space then reports Low. With
	// GrowBallast it is also called when Space has ballast to add.
	OnFull func()
	// Logger receives messages for operators. If nil, warnings and errors go to slog.Default.
	Logger *zap.Logger
	// Rand generates nonces and salts, which must not repeat, even across restarts. The default
	// is crypto/rand.
	Rand func() uint64
	// Recover allows opening a halted directory, or one with an unfinished forced recovery, in
	// order to apply a recovery plan.
	Recover bool

	direct     DirectFS // FS before it is wrapped; nil if it is no DirectFS
	foreground bool     // logs start no goroutines, for deterministic tests
}

func (c Config) withDefaults() Config {
	if c.FS == nil {
		c.FS = DiskFS()
	}
	c.direct, _ = c.FS.(DirectFS)
	if c.JournalFileSize == 0 {
		c.JournalFileSize = 128 << 20
	}
	if c.SegmentSize == 0 {
		c.SegmentSize = 64 << 20
	}
	if c.MaxOpenFiles == 0 {
		c.MaxOpenFiles = defaultOpenFiles(fileLimit())
	}
	if c.Logger == nil {
		c.Logger = zapslog.Default()
	}
	if c.Rand == nil {
		c.Rand = systemRand
	}
	return c
}

func (c Config) validate() error {
	if c.Dir == "" {
		return errors.New("storage: Config.Dir is empty: it must name a directory")
	}
	for _, f := range []struct {
		name          string
		value, lo, hi int64
	}{
		{"JournalFileSize", c.JournalFileSize, 16 << 10, 1 << 30},
		{"SegmentSize", c.SegmentSize, minSegment, maxSegment},
		{"MaxOpenFiles", int64(c.MaxOpenFiles), 8, 1 << 20},
		{"LogBufferSize", c.LogBufferSize, 0, 1 << 30},
	} {
		if f.value < f.lo || f.value > f.hi {
			return outOfRange(f.name, f.value, f.lo, f.hi)
		}
	}
	if c.Reserve != 0 && (c.Reserve < 1<<20 || c.Reserve > 1<<40) {
		return fmt.Errorf("storage: Config.Reserve is %d: it must be 0 or %d to %d", c.Reserve, 1<<20, int64(1)<<40)
	}
	return nil
}

// Bounds of Config.SegmentSize.
const (
	minSegment = 4 << 10
	maxSegment = 1 << 30
)

func outOfRange(field string, value, low, high int64) error {
	return fmt.Errorf("storage: Config.%s is %d: it must be %d to %d", field, value, low, high)
}

func systemRand() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails: the runtime ends the process instead
	return binary.LittleEndian.Uint64(b[:])
}

// Store is an open data directory: its identity, journal, checkpoint table and partition logs.
// See the package documentation for the concurrency rules.
type Store struct {
	dataDir *dataDir
	fs      FS
	reserve *reserve
	reclaim *reclaimFS
	disk    filewatch.Disk
	journal *journal
	logs    *logSet

	mu struct {
		sync.Mutex
		replicas []ReplicaState // recovered states, until Replicas returns them
		closed   bool
	}
}

// Open opens a data directory, creating it if necessary, and locks it until Close. The
// recovered state is durable: data that an earlier process left unsynced is synced or
// discarded.
//
// After an error the directory is unlocked and Open can be retried. Errors include:
//
//   - ErrLocked if the directory is in use.
//   - *ForeignError if it is not a data directory.
//   - *FormatError if a newer release wrote it.
//   - *IdentityError if it belongs to another node.
//   - *RecoveringError if a forced recovery is unfinished.
//   - *HistoryError after Halt.
//   - *DamageError if durable data is corrupt.
func Open(cfg Config) (*Store, error) {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return nil, err
	}

	var err error
	if cfg.Dir, err = canonical(cfg.FS, cfg.Dir); err != nil {
		return nil, fmt.Errorf("storage: directory %q: %w", cfg.Dir, err)
	}

	check := new(dirCheck)
	reclaim := newReclaimFS(cfg) // it must see whether cfg.FS is DiskFS
	cfg.FS = checkedFS{cfg.FS, check}
	reclaim.FS = cfg.FS
	spare := newReserve(cfg) // without reclaim, because ballast must be freed at once
	watch := new(filewatch.Watch)
	cfg.FS = watchedFS{reclaim, watch}
	if cfg.direct != nil {
		cfg.direct = watchedDirectFS{checkedDirectFS{cfg.direct, check}, watch}
	}
	if cfg.Reserve > 0 {
		cfg.FS = reserveFS{cfg.FS, spare}
		// A checkpoint must be able to write the buffers when the disk is full.
		cfg.LogBufferSize = min(cfg.LogBufferSize, cfg.Reserve/4)
	}

	h, err := openDataDir(cfg.FS, cfg.Dir, cfg.Name, cfg.Cluster, cfg.Rand, cfg.Unbound)
	if err != nil {
		return nil, err
	}
	check.watchLock(h.lock)
	if h.notPrivate != nil {
		cfg.Logger.Warn("other local users may read the data directory; make this user its owner", zap.Error(h.notPrivate))
	}

	id := h.current()
	if err := id.Unfinished(cfg.Dir); err != nil && !cfg.Recover {
		return nil, errors.Join(err, h.close())
	}

	logs := newLogSet(cfg.FS, cfg.Dir, cfg.SegmentSize, cfg.MaxOpenFiles)
	logs.pool.limit = cfg.LogBufferSize
	logs.streamAt = streamThreshold(cfg.JournalFileSize)
	logs.prewriteAt = prewriteThreshold(cfg.JournalFileSize)
	logs.direct = cfg.direct
	logs.foreground = cfg.foreground
	cfg.FS = logs.retrying()

	if err := checkHalted(cfg.FS, cfg.Dir, id.Epoch); err != nil && !cfg.Recover {
		return nil, errors.Join(err, h.close())
	}

	// Once the node has joined, a missing journal is corruption, and is not created anew.
	joined := id.Node != 0 || !id.ClusterID.IsZero() || id.Genesis != nil
	j, replicas, err := openJournal(cfg, check, spare.growth, &logs.leftovers, joined)
	if err != nil {
		reclaim.close()
		return nil, errors.Join(err, h.close())
	}

	s := &Store{
		dataDir: h,
		fs:      logs.fs,
		reserve: spare,
		reclaim: reclaim,
		journal: j,
		logs:    logs,
		disk: filewatch.Disk{
			Watch:     watch,
			FS:        watchedFS{reclaim, watch},
			Leftovers: &logs.leftovers,
			Lost:      check.result,
			Spares:    spare.spares,
		},
	}

	spare.resume(useOfStates(replicas))
	s.logs.clearUnfinished()
	// This deletes nothing yet. It records the rows with which the next checkpoint compares.
	s.logs.checkpointed(replicas)
	s.mu.replicas = replicas
	return s, nil
}

// Dir returns the data directory. With DiskFS the path is absolute.
func (s *Store) Dir() string { return s.dataDir.dir }

// SetSegmentSize changes Config.SegmentSize, for callers that learn it only after Open. It must
// be called before any log is opened, and not concurrently with other methods. It returns an
// error if bytes is out of range.
func (s *Store) SetSegmentSize(bytes int64) error {
	if bytes < minSegment || bytes > maxSegment {
		return outOfRange("SegmentSize", bytes, minSegment, maxSegment)
	}
	s.logs.segmentSize = bytes
	return nil
}

// FS returns the file system that other writers in Dir must use, so that they too can draw on
// the reserve.
func (s *Store) FS() FS { return s.logs.retrying() }

// Space returns the available disk space and maintains the files that hold reserved space
// (ballast): each call may add one (several with GrowBallast), or release an eighth of them, once,
// if the disk is nearly full. Call it about once a second, and more often while it reports Low.
// Adding a file blocks for a sync.
//
// Space also fails if the directory or its journal was deleted, moved or replaced. The store then
// refuses rounds and checkpoints, and creates and removes nothing at that path. This is checked on Unix,
// with DiskFS or a file system that returns DiskFS's lock.
func (s *Store) Space() (Space, error) {
	s.mu.Lock()
	closed := s.mu.closed
	s.mu.Unlock()
	if closed {
		return Space{}, ErrClosed
	}
	if err := s.journal.check.all(); err != nil {
		return Space{}, err
	}
	return s.reserve.poll()
}

// BackedReserve returns how much of a reserve, in bytes, the store can count on if another
// program fills the disk. That is all of it, except with GrowBallast, where it is at most twice
// the ballast built up so far. Releasing ballast does not lower it. It does not block.
func (s *Store) BackedReserve(reserve int64) int64 {
	return s.reserve.backed(reserve)
}

// Replicas returns the states that Open recovered, sorted by replica. The store then drops them
// to free their entries, so later calls return nil.
func (s *Store) Replicas() []ReplicaState {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.mu.replicas
	s.mu.replicas = nil
	return r
}

// WriteRound atomically appends frames to the journal with one write and one sync. They are
// durable on success, and are not retained. An empty round proves that the previous one was
// synced, so that its corruption is not mistaken for a torn tail; an idle node writes one. Only
// one goroutine at a time may call WriteRound and Rotate.
//
// After an error, the frames may or may not be durable, and all later calls return that error.
// This includes invalid frames, such as those with an unknown replica, an index gap or a lower
// term.
func (s *Store) WriteRound(frames []Frame) error {
	s.reserve.addUse(useOfFrames(frames))
	return s.journal.writeRound(frames)
}

// NeedsRotation reports whether the current generation of the journal has
// reached its size: the next round should be a Rotate.
func (s *Store) NeedsRotation() bool { return s.journal.needsRotation() }

// Rotate is like WriteRound, but starts a new journal generation and returns its number. states
// must describe all replicas, including detached ones, as of the last round, with every entry
// above Log.LastIndex in Tail. frames are written after them. States that do not match the
// journal would lose entries, and fail the Store.
//
// The caller should then call Checkpoint with the same states. Rotate does not retain them.
func (s *Store) Rotate(states []ReplicaState, frames []Frame) (generation uint64, err error) {
	s.reserve.addUse(useOfFrames(frames))
	return s.journal.rotate(states, frames)
}

// Checkpoint records that replay starts at generation. states must be those passed to the
// Rotate that returned it; Tail is ignored. Checkpoint syncs the open logs of the live
// replicas, writes the table and frees the journal files that neither copy of the table needs.
// It blocks for those syncs. One Checkpoint may run at a time, concurrently with WriteRound and
// Rotate.
//
// A failed log does not prevent the checkpoint, which then returns a *LogsFailedError. The
// log's row keeps its previous position and stores the entries from there to Log.LastIndex,
// read back from the journal; Open returns them in Tail. They take space in memory and in each
// table until the replica is removed or rewound (RewindLog) or the store is reopened, at most
// what the journal held when the log failed. If they cannot be read back, Checkpoint returns
// another error, leaves the table unchanged and can be retried.
//
// An error writing the table fails the Store, as in WriteRound.
func (s *Store) Checkpoint(generation uint64, states []ReplicaState) error {
	rows, err := s.journal.checkpoint(generation, states, s.logs.syncRows)
	if rows != nil {
		s.logs.checkpointed(rows)
	}
	return err
}

// Close waits for a running round and checkpoint, closes all files and unlocks the directory.
// It writes buffered records to their files, ignoring errors, and syncs nothing, because
// acknowledged data is already durable. Later calls of Close return nil, and other methods
// return ErrClosed. Close returns an error if the directory was deleted or replaced; see Space.
func (s *Store) Close() error {
	s.mu.Lock()
	closed := s.mu.closed
	s.mu.closed = true
	s.mu.Unlock()
	if closed {
		return nil
	}

	lost := s.journal.check.all()
	err := s.journal.close()
	s.logs.close()
	s.reclaim.close()
	return errors.Join(lost, err, s.dataDir.close())
}

// ErrLocked is returned when the directory is already open, in this or another process.
var ErrLocked = errors.New("storage: the directory is in use")

// DamageError reports that stored data is corrupt or unreadable. It concerns only data that was
// durable, never a torn write at the end of the journal. The affected files are left unchanged.
type DamageError struct {
	Path   string // the file or directory
	Offset int64  // start of the corrupt unit in the file; 0 for the whole file
	Reason string
	Err    error // the file system's error; nil if the data was read and is invalid
}

func (e *DamageError) Error() string {
	s := fmt.Sprintf("storage: %s is damaged at byte %d: %s", e.Path, e.Offset, e.Reason)
	if e.Err != nil {
		s += ": " + e.Err.Error()
	}
	return s
}

func (e *DamageError) Unwrap() error { return e.Err }

// FormatError reports an intact file in an unsupported format, most likely written by a newer
// release.
type FormatError struct {
	Path   string
	Reason string
}

func (e *FormatError) Error() string {
	return fmt.Sprintf("storage: %s: %s (written by a newer release?)", e.Path, e.Reason)
}
