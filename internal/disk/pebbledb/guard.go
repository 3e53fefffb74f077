// Package pebbledb keeps the failures of a Pebble database from ending the process.
//
// Every call into Pebble goes through [Guard.Run], on another goroutine. On an unrecoverable
// error Pebble calls Fatalf, which must not return, so that goroutine blocks forever with its
// locks held, and others may block behind it. A failed write blocks until Close (see
// failStopFS). Callers are not blocked, because Run returns as soon as the database fails.
//
// Close abandons a failed database: it takes its files and directory lock away (see revocableFS),
// and closes Pebble in the background. After Fatalf or a panic Pebble cannot be closed, and its
// goroutines and memory remain until the process exits. So do they if a write is waiting at
// L0StopWritesThreshold.
package pebbledb

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/disk/fsync"
	"github.com/stelelog/stele/internal/disk/leftover"
	"github.com/stelelog/stele/internal/notify"
)

// format is part of the directory format. Pebble upgrades a database irreversibly, so
// following FormatNewest would let a dependency update in the host program prevent a rollback.
const format = pebble.FormatValueSeparation

// Config configures a Guard. All fields but Leftovers are required.
type Config struct {
	Name   string // prefix of errors
	What   string // the database, in logs
	FS     vfs.FS
	Logger *zap.Logger
	// ErrClosed is the error of Run after Close.
	ErrClosed error
	// Corrupt returns the error for a corrupt file or directory.
	Corrupt func(path string, cause error) error
	// Leftovers retries the removals that fail, which Pebble tries only once.
	Leftovers *leftover.Set
}

// A Guard runs the calls into one database. It is safe for concurrent use.
type Guard struct {
	cfg    Config
	fs     *revocableFS
	db     *pebble.DB
	opened atomic.Bool
	failed chan struct{} // closed when err is set

	flushes atomic.Int64

	broken    atomic.Bool // Pebble has panicked or called Fatalf
	closing   atomic.Bool // Pebble's Close has been called
	abandon   sync.Once
	abandoned chan struct{} // closed when a failed database has lost its files, unless it is broken

	mu struct {
		sync.Mutex
		err    error // why the database failed
		closed bool
		idle   []*worker // none once err or closed is set
		jobs   failedJobs
	}
	running sync.WaitGroup // calls into Pebble; Add only under mu and before closed
}

// NewGuard returns a guard without a database. The caller must close it.
func NewGuard(cfg Config) *Guard {
	return &Guard{cfg: cfg, fs: newRevocableFS(cfg.FS), failed: make(chan struct{}), abandoned: make(chan struct{})}
}

// Open opens or creates the database. It must be called once, inside Run. It sets the file
// system, format, logger and event listener of opts.
func (g *Guard) Open(dir string, opts *pebble.Options) (db *pebble.DB, err error) {
	opts.FS = g.fs
	opts.Logger = logger{g}
	opts.EventListener = g.events()
	if !opts.ReadOnly {
		opts.FS = orderedFS{failStopFS{pacedFS{g.fs, g}, g}}
		opts.FormatMajorVersion = format
		if err := markFormat(opts.FS, dir); err != nil {
			return nil, g.openError(dir, err)
		}
	}
	if g.db, err = pebble.Open(dir, opts); err != nil {
		return nil, g.openError(dir, err)
	}
	g.opened.Store(true)
	return g.db, nil
}

// markFormat records the format in the directory of a database that is about to be created. Pebble would
// otherwise begin with its oldest format, and sync three times for each of a dozen upgrades. It does
// nothing unless dir is empty, or is missing from a parent that exists.
func markFormat(fs vfs.FS, dir string) error {
	names, err := fs.List(dir)
	if errors.Is(err, os.ErrNotExist) {
		if _, err := fs.Stat(fs.PathDir(dir)); err != nil {
			return nil // Pebble syncs the names of only those ancestors that it creates itself
		}
		err = fs.MkdirAll(dir, 0o755)
	}
	if err != nil || len(names) > 0 {
		return err
	}

	// Pebble syncs the directory when it creates the manifest. If a crash loses the marker before, the database is still empty.
	return fsync.WriteFile(fs, fs.PathJoin(dir, "marker.format-version.000001."+format.String()), nil)
}

// openError classifies an error of pebble.Open. Pebble does not mark missing or
// truncated tables as corruption, so those are recognized by their text.
func (g *Guard) openError(dir string, err error) error {
	text := err.Error()
	if pebble.IsCorruptionError(err) || strings.Contains(text, "object size mismatch") ||
		strings.Contains(text, "unknown to the objstorage provider") {
		return g.cfg.Corrupt(dir, err)
	}
	return fmt.Errorf("%s: open %s: %w", g.cfg.Name, dir, err)
}

// Run calls f and returns its error. Only such functions may use Pebble. If the database fails,
// Run returns the failure at once while f may still be running, so f must not write anything
// that the caller uses afterwards. Use Query to get a result.
func (g *Guard) Run(f func() error) error {
	g.mu.Lock()
	if g.mu.err != nil || g.mu.closed {
		defer g.mu.Unlock()
		if g.mu.err != nil {
			return g.mu.err
		}
		return g.cfg.ErrClosed
	}
	g.running.Add(1)
	var w *worker
	if last := len(g.mu.idle) - 1; last >= 0 {
		w = g.mu.idle[last]
		g.mu.idle = g.mu.idle[:last]
	}
	g.mu.Unlock()
	return g.call(w, job{f: f, running: &g.running})
}

// Query is like Run for a function with a result. On error it returns the zero value, because f
// may still be running.
func Query[T any](g *Guard, f func() (T, error)) (T, error) {
	var result, none T
	err := g.Run(func() (err error) {
		result, err = f()
		return err
	})
	if err != nil {
		return none, err
	}
	return result, nil
}

// maxIdle is the most workers that a guard keeps. A caller that blocks hands its core to its worker,
// so short calls need about one for each core.
const maxIdle = 16

// A worker is a goroutine that runs jobs until its channel is closed. Workers are reused, because
// starting a goroutine and growing its stack takes as long as a read.
type worker struct {
	jobs    chan job
	results chan error
}

type job struct {
	f       func() error
	running *sync.WaitGroup // counts the job; or nil
}

func (j job) run() error {
	if j.running != nil {
		defer j.running.Done()
	}
	return j.f()
}

func (g *Guard) work(w *worker) {
	defer func() {
		if p := recover(); p != nil {
			g.broken.Store(true)
			g.Fail(fmt.Errorf("%s: pebble panicked: %v", g.cfg.Name, p))
		}
	}()
	for j := range w.jobs {
		w.results <- j.run()
	}
}

// call runs j on w, or on a new worker if w is nil.
func (g *Guard) call(w *worker, j job) error {
	if w == nil {
		w = &worker{make(chan job, 1), make(chan error, 1)}
		go g.work(w)
	}
	defer g.retire(w)
	w.jobs <- j
	select {
	case err := <-w.results:
		if !notify.Closed(g.abandoned) { // otherwise the job's writes only seemed to succeed
			return err
		}
	case <-g.failed:
	}
	return g.Err()
}

// retire keeps w for the next call, or ends it. Only after a failure can it still be busy.
func (g *Guard) retire(w *worker) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.err != nil || g.mu.closed || len(g.mu.idle) == maxIdle {
		close(w.jobs)
		return
	}
	g.mu.idle = append(g.mu.idle, w)
}

func (g *Guard) endIdleLocked() {
	for _, w := range g.mu.idle {
		close(w.jobs)
	}
	g.mu.idle = nil
}

// Fail makes all running and future calls return err. Only the first error is kept.
func (g *Guard) Fail(err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.err == nil {
		g.mu.err = err
		close(g.failed)
		g.endIdleLocked()
		g.cfg.Logger.Error(g.cfg.What+" failed and was abandoned", zap.Error(err))
	}
}

// Failed returns a channel that is closed when the database fails.
func (g *Guard) Failed() <-chan struct{} { return g.failed }

// Err returns the error that failed the database, or nil.
func (g *Guard) Err() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.err
}

// Flushes returns how many flushes have ended. Pebble's SSTables includes their tables. Unlike Pebble's
// Metrics, it never waits for a write of the manifest.
func (g *Guard) Flushes() int64 { return g.flushes.Load() }

// Wait waits until the functions given to Run have returned. After a failure, they may never.
func (g *Guard) Wait() { g.running.Wait() }

// Close waits for running calls and closes Pebble. If the database has failed, Close abandons
// it and returns the failure. It is idempotent.
func (g *Guard) Close() error {
	defer func() {
		if g.Err() != nil {
			g.abandon.Do(g.release)
		}
	}()
	g.mu.Lock()
	if g.mu.err != nil || g.mu.closed {
		defer g.mu.Unlock()
		return g.mu.err
	}
	g.mu.closed = true
	g.endIdleLocked()
	g.mu.Unlock()
	return g.call(nil, job{f: g.closePebble})
}

func (g *Guard) closePebble() error {
	g.Wait()
	if g.db == nil || g.closing.Swap(true) {
		return nil
	}
	return g.db.Close()
}

// maxRefusals is far more than the file operations that an abandoned database needs to close.
const maxRefusals = 1 << 16

// release frees what a failed database holds.
func (g *Guard) release() {
	if g.broken.Load() {
		g.fs.revoke(0)
		return
	}
	g.fs.revoke(maxRefusals)
	close(g.abandoned)
	_ = g.call(nil, job{f: g.closePebble}) // returns the failure at once
}

// logger implements pebble.Logger.
type logger struct{ g *Guard }

func (logger) Infof(string, ...any) {}

func (l logger) Errorf(format string, args ...any) {
	if l.g.Err() == nil {
		l.g.cfg.Logger.Error("pebble: " + fmt.Sprintf(format, args...))
	}
}

// Fatalf fails the database and blocks forever, because Pebble cannot continue.
func (l logger) Fatalf(format string, args ...any) {
	l.g.broken.Store(true)
	l.g.Fail(fmt.Errorf(l.g.cfg.Name+": pebble: "+format, args...))
	select {}
}

// events returns the listener for Pebble's events. It uses only the text of errors,
// because formatting them any other way adds a stack trace.
func (g *Guard) events() *pebble.EventListener {
	return &pebble.EventListener{
		BackgroundError: g.jobFailed,
		FlushEnd:        func(pebble.FlushInfo) { g.flushes.Add(1) },
		CompactionEnd: func(info pebble.CompactionInfo) {
			if info.Err == nil {
				g.compactionSucceeded()
			}
		},
		DataCorruption: func(info pebble.DataCorruptionInfo) {
			g.Fail(g.cfg.Corrupt(info.Path, info.Details))
			<-g.abandoned // a compaction would retry without pause
		},
	}
}
