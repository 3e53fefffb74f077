package storage

import (
	"errors"
	"slices"
	"strings"
)

// clearUnfinished removes the temporary topic directories left by a crash. It runs during Open,
// and skips directories that hold more than a marker. Errors are ignored: leftovers are
// harmless, and the next Open tries again.
func (s *logSet) clearUnfinished() {
	root := s.fs.PathJoin(s.root, topicsDir)
	bases, err := subdirs(s.fs, root)
	if err != nil {
		return // TopicDirs reports the error
	}
	for _, base := range bases {
		made, unfinished := strings.CutPrefix(base, tempPrefix)
		if _, _, ok := parseTopicBase(made); !ok || !unfinished {
			continue
		}
		path := s.fs.PathJoin(root, base)
		names, err := s.fs.List(path)
		if err != nil || slices.ContainsFunc(names, func(name string) bool { return name != markerFile }) {
			continue
		}
		for _, name := range names {
			err = errors.Join(err, s.fs.Remove(s.fs.PathJoin(path, name)))
		}
		if err == nil {
			_ = s.fs.Remove(path)
		}
	}
}
