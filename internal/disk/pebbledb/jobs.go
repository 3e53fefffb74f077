package pebbledb

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
)

// Pebble repeats a background job that cannot read a table for ever and without a pause, and meanwhile
// level 0 grows until all writes block. A Guard slows those attempts, and fails the database if the error lasts.
const (
	// The database fails after maxFailedJobs failures and maxFailingTime without a successful compaction.
	maxFailedJobs  = 100
	maxFailingTime = 30 * time.Second
	// retryPause is the delay of a failed read while jobs are failing.
	retryPause = 100 * time.Millisecond
)

// failedJobs describes the failures since a compaction last succeeded.
type failedJobs struct {
	count  int
	last   time.Time
	lasted time.Duration
}

// add counts a failure, and reports whether the database must fail.
func (f *failedJobs) add(now time.Time) (fatal bool) {
	// A quiet database may not compact for days, and the time between two brief errors is not part of either.
	if f.count > 0 {
		f.lasted += min(now.Sub(f.last), time.Second)
	}
	f.count++
	f.last = now
	return f.count >= maxFailedJobs && f.lasted >= maxFailingTime
}

func (g *Guard) jobFailed(err error) {
	g.mu.Lock()
	first := g.mu.jobs.count == 0
	fatal := g.mu.jobs.add(time.Now())
	g.mu.Unlock()

	switch {
	case fatal || g.Err() != nil:
		g.Fail(fmt.Errorf("%s: compactions keep failing: %w", g.cfg.Name, err))
		<-g.abandoned
	case first:
		g.cfg.Logger.Error("pebble: background job failed; retrying", zap.String("error", err.Error()))
	}
}

func (g *Guard) compactionSucceeded() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.jobs = failedJobs{}
}

// pace returns the result of a read, after a pause if it failed while jobs are failing. The pause cannot be in
// jobFailed, where Pebble holds the mutex that snapshots and flushes need.
func (g *Guard) pace(err error) error {
	// Pebble also holds that mutex while it opens and closes.
	if err == nil || err == io.EOF || !g.opened.Load() || g.closing.Load() {
		return err
	}

	g.mu.Lock()
	failing := g.mu.jobs.count > 0
	g.mu.Unlock()

	if failing {
		_ = clock.Sleep(context.Background(), retryPause, g.failed) // the context never ends
	}
	return err
}

// pacedFS passes the results of reads through Guard.pace.
type pacedFS struct {
	vfs.FS
	g *Guard
}

func (fs pacedFS) Unwrap() vfs.FS { return fs.FS }

func (fs pacedFS) Stat(name string) (vfs.FileInfo, error) {
	info, err := fs.FS.Stat(name)
	return info, fs.g.pace(err)
}

func (fs pacedFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, opts...)
	if err != nil {
		return nil, fs.g.pace(err)
	}
	return pacedFile{f, fs.g}, nil
}

type pacedFile struct {
	vfs.File
	g *Guard
}

func (f pacedFile) Stat() (vfs.FileInfo, error) {
	info, err := f.File.Stat()
	return info, f.g.pace(err)
}

func (f pacedFile) ReadAt(b []byte, off int64) (int, error) {
	n, err := f.File.ReadAt(b, off)
	return n, f.g.pace(err)
}
