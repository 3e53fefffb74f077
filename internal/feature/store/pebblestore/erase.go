package pebblestore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/disk/pebbledb"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/storage"
)

const (
	// rewrittenFile, in a database's directory, has the Unix time of the last rewrite in decimal. It is a hint:
	// without it, or with any other contents, the next rewrite is due.
	rewrittenFile = "REWRITTEN"
	// rewriteBytes is how much of a database is rewritten at once. Other compactions run in between.
	rewriteBytes = 128 << 20
)

// Pebble starts a requested compaction only when none of its own is due, so writes that saturate the disk put a
// rewrite off for as long as they last. Holding up those writes instead would turn a late erasure into an outage.
var errRewriteLate = errors.New("the rewrite of the stores' database is overdue, and runs only while compactions keep up with writes: " +
	"write less to key-value stores, schedules and postponed jobs until it ends, or give the node a faster disk; " +
	"a restart makes it start over, so pause deploys too")

// Erase rewrites each database once per step of erasure, until the node closes. dir holds the stores' directories.
func (m *Memory) Erase(env ext.Env, fs storage.FS, dir string) {
	late := env.Problems.Track(problem.ErasureLate)
	defer late.End()

	for pause := 30 * time.Second; clock.Sleep(env.Life, pause, nil) == nil; pause = time.Minute {
		engines, err := m.acquireAll(env, fs, dir)
		for _, e := range engines {
			err = errors.Join(err, e.rewriteIfDue(env, late), m.release(e, env.Life.Err() != nil))
		}
		if err != nil {
			late.Fail(problem.Subject{}, fmt.Errorf("the database of the stores cannot be rewritten: %w", err))
		} else {
			late.End()
		}
	}
}

// acquireAll returns the open databases. It opens the shared one, which may be left from stores that have gone.
func (m *Memory) acquireAll(env ext.Env, fs storage.FS, dir string) (all []*engine, err error) {
	shared := sharedDir(fs, fs.PathJoin(dir, "store"))
	if _, missing := fs.Stat(shared); missing == nil {
		e, err := m.acquire(fs, shared, env.Logger)
		if err != nil {
			return nil, err
		}
		all = append(all, e)
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range m.own {
		e.users++
		all = append(all, e)
	}
	return all, nil
}

// rewriteIfDue rewrites the database if the last rewrite began a step ago. It reports to late if it takes too long.
func (e *engine) rewriteIfDue(env ext.Env, late *problem.Tracker) error {
	began := time.Now()
	previous := e.rewritten()
	if began.Sub(previous).Abs() < env.ErasureStep {
		return nil
	}

	// Without a usable time, the rewrite is due from now. That is stored, or each restart would put off the report.
	if previous.IsZero() || previous.After(began) {
		previous = began.Add(-env.ErasureStep)
		if err := e.setRewritten(previous); err != nil {
			return err
		}
	}
	defer reportAfter(env, ext.LateErasureSteps*env.ErasureStep-began.Sub(previous), late)()

	// A deletion erases a value only once it has left the memtable.
	if err := e.guard.Run(e.pebble.Flush); err != nil {
		return err
	}

	// Higher keys are newer than this rewrite, which would never end if it followed them.
	last, err := pebbledb.Query(e.guard, e.lastInTables)
	if err != nil {
		return err
	}
	for from := []byte{}; from != nil && bytes.Compare(from, last) <= 0; {
		from, err = pebbledb.Query(e.guard, func() ([]byte, error) { return e.rewrite(env.Life, from, rewriteBytes, math.MaxUint64) })
		if err != nil {
			return err
		}
	}

	// Values that were deleted during the rewrite may remain, so its start is what counts.
	return e.setRewritten(began)
}

// reportAfter reports errRewriteLate after a delay, unless stop has returned by then.
func reportAfter(env ext.Env, delay time.Duration, late *problem.Tracker) (stop func()) {
	ctx, cancel := context.WithCancel(env.Life)
	var waiting sync.WaitGroup
	waiting.Go(func() {
		if clock.Sleep(ctx, delay, nil) == nil {
			late.Fail(problem.Subject{}, errRewriteLate)
		}
	})

	return func() {
		cancel()
		waiting.Wait()
	}
}

// lastInTables returns the highest key that a table covers, or nil.
func (e *engine) lastInTables() (last []byte, _ error) {
	levels, err := e.pebble.SSTables()
	for _, t := range slices.Concat(levels...) {
		if bytes.Compare(t.Largest.UserKey, last) > 0 {
			last = t.Largest.UserKey
		}
	}
	return last, err
}

// rewritten returns the time in rewrittenFile, or the zero time.
func (e *engine) rewritten() time.Time {
	f, err := e.fs.Open(e.fs.PathJoin(e.dir, rewrittenFile))
	if err != nil {
		return time.Time{}
	}
	defer f.Close()
	var seconds int64
	if _, err := fmt.Fscanln(f, &seconds); err != nil {
		return time.Time{}
	}
	return time.Unix(seconds, 0)
}

// setRewritten stores a time in rewrittenFile.
func (e *engine) setRewritten(t time.Time) error {
	f, err := e.fs.Create(e.fs.PathJoin(e.dir, rewrittenFile), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(f, t.Unix())
	return errors.Join(err, f.Close())
}

// rewrite compacts about step bytes of the tables with keys from the given one on, and returns where to go on, or nil.
// The new tables need at most written bytes of free space.
func (e *engine) rewrite(ctx context.Context, from []byte, step, written uint64) (next []byte, _ error) {
	levels, err := e.pebble.SSTables()
	if err != nil {
		return nil, err
	}
	firsts, end, size := nextTables(slices.Concat(levels...), from, step)
	if end == nil {
		return nil, nil
	}

	// The old tables stay until the new ones are complete, and must not fill the disk meanwhile.
	size = min(size, written)
	if disk, err := e.fs.GetDiskUsage(e.dir); err == nil && disk.AvailBytes < 2*size {
		return nil, fmt.Errorf("it needs %d MiB of free disk space", 2*size>>20+1)
	}

	// Compact leaves a table of the last level alone unless a newer one overlaps it.
	for _, key := range firsts {
		if err := e.touch(key); err != nil {
			return nil, err
		}
	}
	return end, e.pebble.Compact(ctx, from, end, false)
}

// nextTables chooses about step bytes of the tables that have keys from the given one on. It returns their first
// such keys, the end of the range to compact, and their size.
func nextTables(tables []pebble.SSTableInfo, from []byte, step uint64) (firsts [][]byte, end []byte, size uint64) {
	slices.SortFunc(tables, func(a, b pebble.SSTableInfo) int { return bytes.Compare(a.Largest.UserKey, b.Largest.UserKey) })
	for _, t := range tables {
		if bytes.Compare(t.Largest.UserKey, from) >= 0 && size < step {
			firsts = append(firsts, slices.MaxFunc([][]byte{t.Smallest.UserKey, from}, bytes.Compare))
			end = append(slices.Clone(t.Largest.UserKey), 0)
			size += t.Size
		}
	}
	return firsts, end, size
}

// touch writes a key's current value again, or its absence.
func (e *engine) touch(key []byte) error {
	// A commit between the read and the write would be undone.
	e.writing.Lock()
	defer e.writing.Unlock()

	value, closer, err := e.pebble.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return e.pebble.Delete(key, pebble.NoSync)
	}
	if err != nil {
		return err
	}
	return errors.Join(e.pebble.Set(key, value, pebble.NoSync), closer.Close())
}

// apply commits a batch without a sync. All writes but those of touch go through it.
func (e *engine) apply(b *pebble.Batch) error {
	if err := e.awaitRoom(b.Len()); err != nil {
		return err
	}

	e.writing.RLock()
	defer e.writing.RUnlock()
	return e.pebble.Apply(b, pebble.NoSync)
}
