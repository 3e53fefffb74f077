package postponed

import (
	"bytes"
	"context"
	"io"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
)

// Tasks from a snapshot, or from a release without the index, have no entries. Run adds those in the background,
// so that a large store does not delay its replica. Until then, searches read the tasks.
const (
	backfillBytes = 256 << 10        // of tasks that one step reads
	backfillPause = time.Millisecond // between steps
)

var (
	tasksStart = []byte{'t'}
	tasksEnd   = pebblestore.PrefixEnd(tasksStart)
)

// checkIndex finds out whether the stored index is complete.
func (s *store) checkIndex() error {
	position, err := s.Position()
	if err != nil {
		return err
	}

	complete, err := pebblestore.View(s.DB, func(r *pebblestore.Reader) (bool, error) {
		// After a rollback, the earlier release advances the position and leaves the index behind.
		current := position != nil && bytes.Equal(r.Get(indexedKey), position)
		return current || !hasKey(r, tasksStart, tasksEnd), nil
	})
	s.indexed.Store(complete)
	return err
}

func (s *store) Restore(r io.Reader) error {
	if err := s.DB.Restore(r); err != nil {
		return err
	}
	return s.checkIndex()
}

func (s *store) Commit(position []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	err := s.commitLocked(position, s.indexed.Load())
	s.mu.uncommitted = err != nil
	return err
}

// commitLocked commits, and records whether the index is complete with that.
func (s *store) commitLocked(position []byte, complete bool) error {
	if complete {
		if err := s.Write(func(w pebblestore.Writer) { w.Set(indexedKey, position) }); err != nil {
			return err
		}
	}
	if err := s.DB.Commit(position); err != nil {
		return err
	}

	s.indexed.Store(complete)
	return nil
}

// backfill completes the index, unless ctx ends first. An error stops the store.
func (s *store) backfill(ctx context.Context) {
	for next := tasksStart; !s.indexed.Load() && clock.Sleep(ctx, backfillPause, nil) == nil; {
		var err error
		if next, err = s.backfillStep(next); err != nil {
			s.env.Fail(err)
			return
		}
	}
}

// backfillStep commits entries for some tasks from a key on. It returns where to continue, or nil.
func (s *store) backfillStep(from []byte) (next []byte, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.mu.uncommitted {
		return from, nil // a commit would store those commands without their position
	}
	position, err := s.Position()
	if err != nil {
		return nil, err
	}

	next, err = pebblestore.Update(s.DB, func(b *pebblestore.Batch) ([]byte, error) { return indexFrom(b, from), nil })
	if err != nil {
		return nil, err
	}
	return next, s.commitLocked(position, next == nil)
}

// indexFrom adds entries for the next tasks of one shelf. It returns the key of the task after them, or nil.
func indexFrom(b *pebblestore.Batch, from []byte) (next []byte) {
	var (
		shelf []byte // the prefix of the tasks' keys
		tasks []queuestate.Task
		size  int
	)
	b.Scan(from, tasksEnd, func(key, value []byte) bool {
		if shelf == nil {
			shelf = shelfKey(shelfOf(key))
		}
		if size >= backfillBytes || !bytes.HasPrefix(key, shelf) {
			next = bytes.Clone(key)
			return false
		}

		tasks = append(tasks, queuestate.Task{Slot: slotOf(key)})
		size += len(key) + len(value)
		return true
	})

	if shelf != nil {
		partition, id := shelfOf(shelf)
		addToIndex(b, partition, id, tasks)
	}
	return next
}
