package storage

import "slices"

// RetireJournal is reserved for the packages of this module. It keeps the journal's current files from being
// reused, so that all that they have held leaves the directory once they are free. That takes two more rotations
// with their checkpoints.
func (s *Store) RetireJournal() {
	j := s.journal
	j.mu.Lock()
	defer j.mu.Unlock()
	j.mu.retired = j.mu.lastNumber
}

// JournalRetiring is reserved for the packages of this module. It reports whether a file of RetireJournal is left.
func (s *Store) JournalRetiring() bool { return s.journal.retiring() }

func (j *journal) retiring() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.ContainsFunc(j.mu.files, func(f journalFile) bool { return f.number <= j.mu.retired })
}

// cutTable removes what a longer table has left behind a copy of the given size, while the journal is retiring.
// Rows can hold entries. An error only leaves it to the next time.
func (j *journal) cutTable(path string, size int) {
	if !j.retiring() {
		return
	}
	if info, err := j.fs.Stat(path); err == nil && info.Size() > int64(size) {
		_ = j.fs.Truncate(path, int64(size))
	}
}
