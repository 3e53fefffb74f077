// Package leftover remembers the obsolete files that a node has failed to remove, so that it can try again.
//
// Nothing is stored, because each owner finds its obsolete files again when it is opened.
package leftover

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"sync"
)

// A Set holds at most one failed removal per path. The zero value is empty. It is safe for concurrent use.
type Set struct {
	mu     sync.Mutex
	failed map[string]*removal
}

type removal struct {
	retry func() error
	err   error // of the last attempt; guarded by Set.mu
}

func isGone(err error) bool { return err == nil || errors.Is(err, fs.ErrNotExist) }

// Note takes the result of removing path. If the file may still exist, Retry calls retry until that succeeds.
// retry must be safe for concurrent use. Once its owner has closed, it must do nothing and return nil, because
// the path may be in use again. A nil Set ignores the call.
func (s *Set) Note(path string, err error, retry func() error) {
	if s == nil || isGone(err) {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failed == nil {
		s.failed = map[string]*removal{}
	}
	s.failed[path] = &removal{retry, err}
}

// Retry tries each failed removal once more. It blocks on the disk.
func (s *Set) Retry() {
	s.mu.Lock()
	all := maps.Clone(s.failed)
	s.mu.Unlock()

	for _, path := range slices.Sorted(maps.Keys(all)) {
		r := all[path]
		err := r.retry()

		s.mu.Lock()
		r.err = err
		if isGone(err) && s.failed[path] == r { // a new owner may have noted the path meanwhile
			delete(s.failed, path)
		}
		s.mu.Unlock()
	}
}

// Err describes the files that are left, or returns nil if there are none.
func (s *Set) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.failed) == 0 {
		return nil
	}

	first := slices.Min(slices.Collect(maps.Keys(s.failed)))
	return fmt.Errorf("%s (1 of %d): %w", first, len(s.failed), s.failed[first].err)
}
