package storage

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/stelelog/stele/internal/disk/fsync"
	"github.com/stelelog/stele/internal/disk/sealed"
)

const (
	lockFile      = "LOCK"
	formatFile    = "FORMAT"
	formatKind    = "directory"
	formatVersion = 1 // version of the directory layout
)

// dataDir is a locked data directory with a supported format and an identity.
//
// LOCK, FORMAT and IDENTITY are created in that order, each durable before the next and before
// any other file. A directory with other files but no identity has therefore lost it.
type dataDir struct {
	fs    FS
	dir   string
	lock  io.Closer
	fresh bool
	// notPrivate is the reason for which other local users may still read the directory, or nil.
	notPrivate error

	mu struct {
		sync.Mutex
		identity Identity
	}
}

// ForeignError reports a directory that is neither empty nor a Stele data directory. Nothing in
// it was changed.
type ForeignError struct {
	Dir   string
	Entry string // one of the unexpected entries
}

func (e *ForeignError) Error() string {
	return fmt.Sprintf("storage: %s is not empty and not a Stele directory: it holds %q", e.Dir, e.Entry)
}

// openDataDir creates the directory if necessary, locks it and reads its identity, or initializes
// it if it is empty. LOCK, FORMAT and temporary files do not count as content. On error the
// lock is released. unbound is Config.Unbound.
func openDataDir(fsys FS, dir, name, cluster string, random func() uint64, unbound func(Identity) bool) (_ *dataDir, err error) {
	// Do not leave a LOCK file in an unrelated directory.
	if err := checkForeign(fsys, dir); err != nil {
		return nil, err
	}
	existed, _ := exists(fsys, dir) // makeDirs reports the error
	if err := makeDirs(fsys, dir); err != nil {
		return nil, fmt.Errorf("storage: create %s: %w", dir, err)
	}

	h := &dataDir{fs: fsys, dir: dir}
	if h.lock, err = lockDir(fsys, dir); err != nil {
		return nil, err
	}
	if err := h.identify(name, cluster, random, unbound); err != nil {
		return nil, errors.Join(err, h.close())
	}

	// FS has no modes. The lock shows whether it is the operating system's, also if the host has wrapped it.
	if _, onDisk := h.lock.(*os.File); onDisk {
		h.notPrivate = makePrivate(dir, !existed)
	}
	return h, nil
}

func (h *dataDir) close() error { return h.lock.Close() }

func (h *dataDir) identify(name, cluster string, random func() uint64, unbound func(Identity) bool) error {
	empty, err := isEmpty(h.fs, h.dir)
	if err != nil {
		return fmt.Errorf("storage: list %s: %w", h.dir, err)
	}

	switch err := readFormat(h.fs, h.dir); {
	case empty && isMissing(err):
		path := h.fs.PathJoin(h.dir, formatFile)
		if err := fsync.ReplaceFile(h.fs, path, sealed.Encode(formatKind, formatVersion, nil)); err != nil {
			return fmt.Errorf("storage: write %s: %w", path, err)
		}
	case isMissing(err):
		if err := checkForeign(h.fs, h.dir); err != nil { // files may have appeared since the first check
			return err
		}
		return &DamageError{Path: h.fs.PathJoin(h.dir, formatFile), Reason: "is missing", Err: err}
	case err != nil:
		return err
	}

	path := h.fs.PathJoin(h.dir, identityFile)
	id, err := readIdentity(h.fs, h.dir)
	switch {
	case empty && isMissing(err):
		h.fresh = true
		if id, err = newIdentity(h.fs, h.dir, name, cluster, random); err != nil {
			return fmt.Errorf("storage: write %s: %w", path, err)
		}
	case isMissing(err):
		return &DamageError{Path: path, Reason: "is missing", Err: err}
	case err != nil:
		return err
	}

	if mismatch := id.check(path, name, cluster); mismatch != nil {
		if unbound == nil || !unbound(id) {
			return mismatch
		}
		id = id.renamed(name, cluster, random)
		if err := h.writeLocked(id); err != nil { // h is not shared yet
			return err
		}
	}

	// An earlier process may have crashed before syncing the directory. Writing a new identity has synced it.
	if !h.fresh {
		if err := fsync.Dir(h.fs, h.dir); err != nil {
			return fmt.Errorf("storage: sync %s: %w", h.dir, err)
		}
	}
	h.mu.identity = id
	return nil
}

// isEmpty reports whether the directory holds at most the remains of an interrupted
// initialization.
func isEmpty(fsys FS, dir string) (bool, error) {
	names, err := fsys.List(dir)
	if err != nil {
		return false, err
	}
	return !slices.ContainsFunc(names, countsAsContent), nil
}

// countsAsContent reports whether an entry makes a data directory non-empty.
func countsAsContent(name string) bool {
	fromInitialization := name == lockFile || strings.TrimSuffix(name, tempSuffix) == formatFile || name == identityFile+tempSuffix
	return !ignoredInDataDir(name) && !fromInitialization
}

// checkForeign returns a *ForeignError if the directory is not empty and has none of FORMAT,
// IDENTITY and the journal. If only some are missing, it is corrupt instead.
func checkForeign(fsys FS, dir string) error {
	names, err := listSorted(fsys, dir)
	if isMissing(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("storage: list %s: %w", dir, err)
	}

	for _, own := range [...]string{formatFile, identityFile, journalDir} {
		if slices.Contains(names, own) {
			return nil
		}
	}
	if i := slices.IndexFunc(names, countsAsContent); i >= 0 {
		return &ForeignError{Dir: dir, Entry: names[i]}
	}
	return nil
}

// readFormat returns nil if this build knows the directory's format.
func readFormat(fsys FS, dir string) error {
	path := fsys.PathJoin(dir, formatFile)
	text, err := readSmall(fsys, path, maxSealedText)
	if err != nil {
		return err
	}

	version, err := sealed.Version(formatKind, text)
	if err == nil {
		if version > formatVersion {
			return &FormatError{Path: path, Reason: fmt.Sprintf("format version %d, this release supports %d", version, formatVersion)}
		}
		_, err = sealed.Decode(text)
	}
	if err != nil {
		return &DamageError{Path: path, Reason: err.Error()}
	}
	return nil
}

func lockDir(fsys FS, dir string) (io.Closer, error) {
	path := fsys.PathJoin(dir, lockFile)
	lock, err := fsys.Lock(path)
	if err == nil {
		return lock, nil
	}

	// A file system without locks gives one of these, often as a bare errno.
	if errors.Is(err, syscall.ENOLCK) || errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		return nil, fmt.Errorf("storage: the file system of %s cannot lock files, so two processes could write to it at once; "+
			"use a directory on another file system, such as ext4 or XFS: %w", dir, err)
	}

	// Failing to create the file is a *fs.PathError. A held lock is a bare errno, plain text,
	// or EAGAIN in any form.
	var pathErr *fs.PathError
	if errors.As(err, &pathErr) && !errors.Is(err, syscall.EAGAIN) {
		return nil, fmt.Errorf("storage: lock %s: %w", path, err)
	}
	return nil, fmt.Errorf("%w: %s: %w", ErrLocked, path, err)
}

// makeDirs creates dir and its missing parents and makes their names durable. It does so even
// if dir exists, because its creator may have crashed before syncing.
func makeDirs(fsys FS, dir string) error {
	var made []string // innermost first
	for at := dir; ; {
		ok, err := exists(fsys, at)
		if err != nil {
			return err
		}
		made = append(made, at)
		parent := fsys.PathDir(at)
		if ok || parent == at {
			break
		}
		at = parent
	}

	if err := fsys.MkdirAll(dir, dirMode); err != nil {
		return err
	}
	for i := len(made) - 1; i >= 0; i-- {
		if err := syncParent(fsys, made[i]); err != nil {
			return err
		}
	}
	return nil
}

// syncParent makes the name of path durable. It ignores a parent that cannot be synced at
// all, as that of a mount point may be.
func syncParent(fsys FS, path string) error {
	parent := fsys.PathDir(path)
	if parent == path {
		return nil
	}

	err := fsync.Dir(fsys, parent)
	if fsync.IsImpossible(err) {
		return nil
	}
	return err
}

// isPlatformEntry reports whether name is one that file systems, operating systems
// and backup tools create by themselves. No topic directory has such a name.
func isPlatformEntry(name string) bool {
	switch strings.ToLower(name) {
	case "lost+found", ".snapshot", ".snapshots", "~snapshot", ".snap", ".zfs", "aquota.user", "aquota.group", "cachedir.tag",
		"system volume information", "$recycle.bin", "thumbs.db", "desktop.ini",
		".appledouble", ".fseventsd", ".spotlight-v100", ".trashes", "__macosx",
		"@eadir", "#recycle", "#snapshot":
		return true
	}
	return false
}

// ignoredInDataDir reports whether an entry at the top of a node's directory belongs
// to other software and is left alone. Stele creates no hidden files there.
func ignoredInDataDir(name string) bool {
	return strings.HasPrefix(name, ".") || isPlatformEntry(name)
}
