package storage

import "slices"

// RetireJournal is reserved for the packages of this module. It marks the journal's current files
// to be deleted instead of reused, which removes their old contents from the directory. They are
// deleted after two more rotations with their checkpoints.
func (s *Store) RetireJournal() {
	j := s.journal
	j.mu.Lock()
	defer j.mu.Unlock()
	j.mu.retired = j.mu.lastNumber
}

// JournalRetiring is reserved for the packages of this module. It reports whether a file that
// RetireJournal marked still awaits deletion.
func (s *Store) JournalRetiring() bool { return s.journal.retiring() }

func (j *journal) retiring() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.ContainsFunc(j.mu.files, func(f journalFile) bool { return f.number <= j.mu.retired })
}

// cutTable truncates a copy of the checkpoint table to size while the journal is retiring. The
// bytes beyond size are left from a longer table, whose rows can hold entries. Errors are ignored.
func (j *journal) cutTable(path string, size int) {
	if !j.retiring() {
		return
	}
	if info, err := j.fs.Stat(path); err == nil && info.Size() > int64(size) {
		_ = j.fs.Truncate(path, int64(size))
	}
}
