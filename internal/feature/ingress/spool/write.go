package spool

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

const (
	// cleanRetry is how long an idle spool waits after it has failed to remove a segment.
	cleanRetry = 10 * time.Second
	// progressDelay is how long delivery progress waits for an append whose sync they can share.
	progressDelay = time.Second
	// fillShare is the fraction of a segment that is filled with zeros at a time, so
	// that most syncs need not update the file's size.
	fillShare = 64
	// corruptSuffix marks a corrupt segment, which is kept instead of removed.
	corruptSuffix = ".corrupt"
)

// writer is the state of Run.
type writer struct {
	segments []*segment // oldest first; the last is never removed
	file     vfs.File   // of the last segment; nil before the first write
	filled   int        // size of file
	err      error      // of a write; final, since a failed sync cannot be repeated
}

// Run writes appended items and frees disk space until ctx ends.
func (s *Spool) Run(ctx context.Context) {
	late := s.cfg.Problems.Track(problem.ErasureLate)
	defer late.End()

	unremoved := s.cfg.Problems.Track(problem.RemovalFailing)
	defer unremoved.End()
	var retry <-chan time.Time // nil unless the last cleaning failed
	clean := func() {
		if err := s.clean(); err != nil {
			unremoved.Fail(problem.Subject{}, err)
			retry = time.After(cleanRetry)
		} else {
			unremoved.End()
			retry = nil
		}
	}

	erase := make(chan struct{}, 1)
	if s.cfg.ErasureStep > 0 {
		var pacing sync.WaitGroup
		defer pacing.Wait()
		pacing.Go(func() {
			for pause := time.Minute; clock.Sleep(ctx, pause, nil) == nil; pause = s.cfg.ErasureStep {
				notify.Wake(erase)
			}
		})
	}

	for ctx.Err() == nil {
		s.mu.Lock()
		appended := s.appended.Wait()
		settled := s.settled.Wait()
		writes := len(s.mu.pending) > 0
		progress := len(s.mu.progress) > 0
		s.mu.Unlock()

		if len(erase) > 0 {
			<-erase
			s.erase(late)
		} else if !writes && !progress {
			select {
			case <-erase:
				s.erase(late)
			case <-retry:
				clean()
			case <-appended:
			case <-settled:
			case <-ctx.Done():
			}
		} else if writes || clock.Sleep(ctx, progressDelay, appended) == nil {
			s.flush()
			clean()
		}
	}

	if f := s.writer.file; f != nil {
		_ = f.Close() // all that was acknowledged is synced
	}
}

// take returns the next writes, and their items followed by the unwritten progress.
func (s *Spool) take() (writes []*Write, items []copystate.Item) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for size := 0; len(writes) < len(s.mu.pending) && size < s.cfg.SegmentBytes; {
		w := s.mu.pending[len(writes)]
		writes = append(writes, w)
		items = append(items, w.items...)
		for _, item := range w.items {
			size += len(item.Batch)
		}
	}
	s.mu.pending = slices.Delete(s.mu.pending, 0, len(writes))

	for to, sequence := range s.mu.progress {
		items = append(items, copystate.Item{To: to, Mark: copystate.Mark{Sequence: sequence}})
	}
	clear(s.mu.progress)
	return writes, items
}

// flush writes one frame and reports the result to the appends in it.
func (s *Spool) flush() {
	writes, items := s.take()
	refs, err := s.write(items)
	items = slices.DeleteFunc(items, func(it copystate.Item) bool { return len(it.Batch) == 0 }) // progress has no place in the queues

	s.mu.Lock()
	for i, item := range items {
		q := s.mu.queues[item.To]
		if err == nil {
			q.refs = append(q.refs, refs[i].count(1))
		} else {
			s.chargeLocked(item.To, len(item.Batch), -1)
		}
	}
	s.mu.Unlock()

	for i := 0; err == nil && i < len(items); i++ {
		s.cfg.OnAppend(items[i].To)
	}
	for _, w := range writes {
		w.Done <- err
	}
}

// write stores items durably and returns their locations.
func (s *Spool) write(items []copystate.Item) (refs []ref, err error) {
	w := &s.writer
	if w.err != nil {
		return nil, raftlog.Retry(w.err)
	}
	if w.file == nil || w.segments[len(w.segments)-1].size >= s.cfg.SegmentBytes {
		if err := s.roll(); err != nil {
			return nil, raftlog.Retry(err)
		}
	}

	seg := w.segments[len(w.segments)-1]
	frame, places := encodeFrame(seg.number, seg.size, items)
	end := seg.size + len(frame)
	if fill := s.cfg.SegmentBytes / fillShare; end > w.filled && len(frame) < fill {
		frame = append(frame, make([]byte, fill)...)
		w.filled = end + fill
	}

	if _, err = w.file.WriteAt(frame, int64(seg.size)); err == nil {
		err = w.file.SyncData()
	}
	if err != nil {
		w.err = fmt.Errorf("cannot accept records until the node restarts: %w", err)
		s.cfg.Logger.Error("ingress write failed", zap.Error(w.err))
		return nil, raftlog.Unknown(w.err)
	}

	seg.size = end
	for _, p := range places {
		refs = append(refs, p.in(seg))
	}
	return refs, nil
}

// roll starts a segment.
func (s *Spool) roll() (err error) {
	w := &s.writer
	if w.file != nil {
		_ = w.file.Close() // it is synced
	}

	s.mu.Lock()
	s.mu.issued++
	seg := &segment{number: s.mu.issued, path: s.cfg.FS.PathJoin(s.cfg.Dir, segmentName(s.stream, s.mu.issued))}
	s.mu.Unlock()

	if w.file, err = Create(s.cfg.FS, seg.path); err == nil {
		w.segments = append(w.segments, seg)
		w.filled = 0
	}
	return err
}

// Create creates an empty file, and its directory if necessary, durably.
func Create(fs storage.FS, path string) (vfs.File, error) {
	dir := fs.PathDir(path)
	if err := fs.MkdirAll(dir, 0o750); err != nil {
		return nil, err
	}
	f, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(syncDir(fs, dir), syncDir(fs, fs.PathDir(dir))); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

func syncDir(fs storage.FS, path string) error {
	dir, err := fs.OpenDir(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// clean removes segments. Under load it removes one per frame, which keeps up because a
// frame starts at most one. After a failure the next call tries again.
func (s *Spool) clean() error {
	for seg := s.victim(); seg != nil; seg = s.victim() {
		if err := s.remove(seg); err != nil {
			return fmt.Errorf("ingress file %s: %w", seg.path, err)
		}

		s.mu.Lock()
		busy := len(s.mu.pending) > 0
		s.mu.Unlock()
		if busy {
			break
		}
	}
	return nil
}

// remove removes a segment other than the last, after moving its undelivered items.
func (s *Spool) remove(seg *segment) error {
	err := s.moveItems(seg)
	if err == nil && seg.corrupt {
		err = s.cfg.FS.Rename(seg.path, seg.path+corruptSuffix)
	} else if err == nil {
		err = s.cfg.FS.Remove(seg.path)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}

	s.writer.segments = slices.DeleteFunc(s.writer.segments, func(o *segment) bool { return o == seg })
	return nil
}

// victim returns a segment to remove: one without undelivered items or, once most of the spool
// is delivered, the mostly delivered one with the fewest left. An unavailable target therefore
// retains only its own items on disk.
func (s *Spool) victim() (victim *segment) {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := s.writer.segments
	excess := -2 * s.cfg.SegmentBytes
	for _, seg := range all[:max(len(all)-1, 0)] {
		excess += seg.size - 2*seg.live
		if 2*seg.live <= seg.size && (victim == nil || seg.live < victim.live) {
			victim = seg
		}
	}

	// Moving items costs a write, so it waits until the delivered bytes exceed the others by two segments.
	if victim != nil && victim.live > 0 && excess < 0 {
		return nil
	}
	return victim
}

// moveItems copies the undelivered items of a segment to the end of the spool.
func (s *Spool) moveItems(from *segment) error {
	live := map[ext.Partition][]ref{}
	s.mu.Lock()
	for to, q := range s.mu.queues {
		for i := 0; from.live > 0 && i < len(q.refs); i++ {
			if q.refs[i].segment == from {
				live[to] = append(live[to], q.refs[i])
			}
		}
	}
	s.mu.Unlock()

	var items []copystate.Item
	for to, refs := range live {
		read, err := s.read(to, refs)
		if err != nil {
			return err
		}
		items = append(items, read...)
	}
	if len(items) == 0 {
		return nil
	}

	refs, err := s.write(items)
	s.mu.Lock()
	defer s.mu.Unlock()
	// The lock was released during the copy, so an item may have left its queue since.
	for i, r := range refs {
		if q := s.mu.queues[items[i].To]; q != nil {
			if at := q.search(r.sequence); at < len(q.refs) && q.refs[at].sequence == r.sequence {
				q.refs[at].count(-1)
				q.refs[at] = r.count(1)
			}
		}
	}
	return err
}
