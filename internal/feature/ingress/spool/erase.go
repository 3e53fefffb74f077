package spool

import (
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/health/problem"
)

// HasFiles reports whether Open found any file. It must not be called during Run.
func (s *Spool) HasFiles() bool { return len(s.writer.segments) > 0 }

// erase moves the undelivered items to a new file and removes the others, unless they are empty.
func (s *Spool) erase(late *problem.Tracker) {
	w := &s.writer
	err := w.err
	if err == nil && slices.ContainsFunc(w.segments, func(seg *segment) bool { return seg.size > 0 }) {
		old := slices.Clone(w.segments)
		err = s.roll()
		for i := 0; i < len(old) && err == nil; i++ {
			err = s.remove(old[i])
		}
	}

	if err != nil {
		late.Fail(problem.Subject{}, fmt.Errorf("the files of accepted records cannot be replaced: %w", err))
	} else {
		late.End()
	}
}
