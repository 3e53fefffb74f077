package storage

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// journalFile is a file of the journal.
type journalFile struct {
	number     uint64
	size       int64
	generation uint64 // the journal generation in it, complete or being written; 0 if none
	salt       uint64
}

func journalName(number uint64) string {
	return strconv.FormatUint(number, 10) + journalSuffix
}

// parseJournalName is the inverse of journalName. It accepts only the canonical form.
func parseJournalName(name string) (number uint64, ok bool) {
	digits, ok := strings.CutSuffix(name, journalSuffix)
	if !ok {
		return 0, false
	}
	number, err := strconv.ParseUint(digits, 10, 64)
	return number, err == nil && number > 0 && journalName(number) == name
}

// takeFile returns a free or new file for a new journal generation. Even if writing the
// generation fails, the file is not reused until both copies of the checkpoint table are past
// it.
func (j *journal) takeFile(generation, salt uint64) (_ journalFile, isNew bool) {
	j.mu.Lock()
	defer j.mu.Unlock()

	free := slices.DeleteFunc(j.freeLocked(), func(f *journalFile) bool { return f.number <= j.mu.retired })
	if len(free) > 0 {
		f := free[0]
		f.generation = generation
		f.salt = salt
		return *f, false
	}

	j.mu.lastNumber++
	f := journalFile{number: j.mu.lastNumber, generation: generation, salt: salt}
	j.mu.files = append(j.mu.files, f)
	return f, true
}

// freeLocked returns the files that neither copy of the checkpoint table needs, largest first
// because those need not grow.
func (j *journal) freeLocked() []*journalFile {
	needed := min(j.mu.copies[0].generation, j.mu.copies[1].generation)
	var free []*journalFile
	for i := range j.mu.files {
		if f := &j.mu.files[i]; f.generation < needed {
			free = append(free, f)
		}
	}
	slices.SortStableFunc(free, func(a, b *journalFile) int { return cmp.Compare(b.size, a.size) })
	return free
}

// dropFiles removes the free files that are too many or too large to keep. It does not sync,
// because a file that survives is still free.
func (j *journal) dropFiles() {
	for _, f := range j.surplus() {
		path := j.path(journalName(f.number))
		j.leftovers.Note(path, j.fs.Remove(path), func() error {
			if j.failure() != nil {
				return nil // the next open may reuse the file
			}
			return j.fs.Remove(path)
		})
	}
}

// surplus removes the files to delete from the list and returns them. This process does not
// reuse their numbers.
func (j *journal) surplus() []journalFile {
	j.mu.Lock()
	defer j.mu.Unlock()

	kept := 0
	var drop []journalFile
	for _, f := range j.freeLocked() {
		if kept < spareFiles && f.size <= j.largestSpare() && f.number > j.mu.retired {
			kept++
			continue
		}
		drop = append(drop, *f)
	}

	j.mu.files = slices.DeleteFunc(j.mu.files, func(f journalFile) bool { return slices.Contains(drop, f) })
	return drop
}

// filesBetween returns the files of the generations from lo to hi.
func (j *journal) filesBetween(lo, hi uint64) []journalFile {
	j.mu.Lock()
	defer j.mu.Unlock()
	var files []journalFile
	for _, f := range j.mu.files {
		if f.generation >= lo && f.generation <= hi {
			files = append(files, f)
		}
	}
	return files
}

// saltOf returns the random ID (salt) of a journal generation that this process wrote.
func (j *journal) saltOf(generation uint64) (uint64, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for i := range j.mu.files {
		if j.mu.files[i].generation == generation {
			return j.mu.files[i].salt, nil
		}
	}
	return 0, fmt.Errorf("storage: the journal has no generation %d", generation)
}
