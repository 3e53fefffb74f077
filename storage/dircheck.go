package storage

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// A dirCheck finds out whether the path of the data directory still leads to the files that the store
// has open. After "rm -rf", writes to open files succeed but are lost, and a file that is opened by its
// path may belong to another node.
//
// Only proof counts, because a wrong result stops a healthy node. An error other than "not found"
// proves nothing, and neither do different file IDs, which some file systems do not keep stable.
//
// It checks nothing unless the directory's lock is an *os.File. It is safe for concurrent use once
// watchLock has returned.
type dirCheck struct {
	lock     *os.File
	lockPath string // absolute, so that it survives os.Chdir
	lockInfo fs.FileInfo
	stat     func(string) (fs.FileInfo, error) // os.Stat, except in tests

	journal atomic.Pointer[openJournalFile]
	lost    atomic.Pointer[error] // permanent

	mu struct {
		sync.Mutex
		mark string // written to the lock file; empty while its ID has always matched
	}
}

// An openJournalFile is the file that the journal writes to.
type openJournalFile struct {
	file vfs.File
	path string
	info fs.FileInfo // of path, when the file was opened
}

// watchLock starts the checks of a directory that has just been locked.
func (c *dirCheck) watchLock(lock io.Closer) {
	file, ok := lock.(*os.File)
	if !ok {
		return
	}
	path, err := physicalAbs(file.Name())
	if err != nil {
		return
	}
	info, err := file.Stat()
	if err != nil {
		return
	}

	c.lock = file
	c.lockPath = path
	c.lockInfo = info
	c.stat = os.Stat

	// A path that does not lead to the lock even now can prove nothing later.
	if c.lockOnly() != nil {
		c.lock = nil
		c.lost.Store(nil)
	}
}

// physicalAbs is like filepath.Abs, but resolves a leading ".." as the operating system does, even if the
// working directory was reached through a symbolic link.
func physicalAbs(path string) (string, error) {
	if filepath.IsAbs(path) {
		return path, nil
	}

	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	dir, err = filepath.EvalSymlinks(dir)
	if err != nil {
		return "", err
	}
	return filepath.Join(dir, path), nil
}

// leadsNowhere reports whether an error of stat proves that there is no file, also because a directory
// on its path has become a plain file.
func leadsNowhere(err error) bool { return isMissing(err) || errors.Is(err, syscall.ENOTDIR) }

// watchJournal is called when the journal has moved to another file, before it closes the previous one.
func (c *dirCheck) watchJournal(name string, file vfs.File) {
	if c.lock == nil {
		return
	}

	path := filepath.Join(filepath.Dir(c.lockPath), journalDir, name)
	info, err := c.stat(path)
	if err != nil {
		c.journal.Store(nil) // a host's FS may keep the journal elsewhere
		return
	}
	c.journal.Store(&openJournalFile{file, path, info})
}

// result returns an error if a check has found the directory lost. It does no I/O.
func (c *dirCheck) result() error {
	if err := c.lost.Load(); err != nil {
		return *err
	}
	return nil
}

// all checks the lock file and the journal, and returns the result.
func (c *dirCheck) all() error {
	journal := c.journal.Load()
	if err := c.lockOnly(); err != nil || journal == nil {
		return err
	}

	info, err := c.stat(journal.path)
	switch {
	case c.journal.Load() != journal: // it has moved on meanwhile, and may have removed that file itself
	case leadsNowhere(err):
		c.lose(journal.path, "no longer exists")
	case err == nil && !os.SameFile(info, journal.info) && journal.isUnlinked() && c.journal.Load() == journal:
		c.lose(journal.path, "is now another file")
	}
	return c.result()
}

func (f *openJournalFile) isUnlinked() bool {
	info, err := f.file.Stat()
	return err == nil && isUnlinked(info)
}

// lockOnly checks the lock file, normally with one stat, and returns the result.
func (c *dirCheck) lockOnly() error {
	if err := c.result(); err != nil || c.lock == nil {
		return err
	}

	info, err := c.stat(c.lockPath)
	switch {
	case leadsNowhere(err):
		c.lose(c.lockPath, "no longer exists")
	case err == nil && !os.SameFile(info, c.lockInfo) && c.lacksMark():
		c.lose(c.lockPath, "is now another file")
	}
	return c.result()
}

// lacksMark writes a random mark to the open lock file, once, and reports whether the file at its
// path is known to lack the mark. Nothing else reads a lock file's contents.
func (c *dirCheck) lacksMark() bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.mu.mark == "" {
		// A deleted file needs no mark, for which a full disk might have no space.
		if info, err := c.lock.Stat(); err == nil && isUnlinked(info) && !isUnlinked(c.lockInfo) {
			return true
		}

		mark := rand.Text()
		if _, err := c.lock.WriteAt([]byte(mark), 0); err != nil || c.lock.Sync() != nil {
			return false
		}
		c.mu.mark = mark
	}

	file, err := os.Open(c.lockPath)
	if err != nil {
		return false
	}
	defer file.Close()

	found, err := io.ReadAll(io.LimitReader(file, int64(len(c.mu.mark))))
	return err == nil && string(found) != c.mu.mark
}

// lose records the first proof. The error must not match fs.ErrNotExist, which callers take for a harmless absence.
func (c *dirCheck) lose(path, proof string) {
	// The advice is conditional, because an intact journal does not prove that the other files are there.
	if journal := c.journal.Load(); journal != nil && !journal.isUnlinked() {
		proof += "; if only LOCK or a symbolic link was removed, or the directory was moved, " +
			"the data is intact: restore the path and restart the node"
	}

	err := fmt.Errorf("storage: the data directory %s was deleted, moved or replaced while in use: %s %s",
		filepath.Dir(c.lockPath), path, proof)
	c.lost.CompareAndSwap(nil, &err)
}
