package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/stelelog/stele/internal/disk/durable"
	"github.com/stelelog/stele/internal/disk/fileowner"
	"github.com/stelelog/stele/internal/disk/fsync"
	"github.com/stelelog/stele/raftlog"
)

// partial is the folder of a Dir that holds files while they are written.
const partial = ".partial"

// Dir returns a store that keeps each object in a file below a directory, which it creates if necessary.
// Create syncs the file and its folders. The file system must support hard links. For a cluster of several
// machines, all must mount the same directory, and run as the same user, who alone may read the files.
//
// Once the store has read or written an object, its calls fail while the directory is missing or empty,
// as after an unmount.
func Dir(path string) Store { return &dir{root: filepath.Clean(path)} }

type dir struct {
	root  string
	swept sync.Once
	used  atomic.Bool // root has held an object, and the store never empties it
}

// mounted fails if the directory has vanished. To create it again would put objects where the next mount
// hides them, and to report its objects as missing would end their history.
func (d *dir) mounted() error {
	if !d.used.Load() {
		return nil
	}
	if _, err := os.Stat(filepath.Join(d.root, partial)); err == nil {
		return nil
	}

	// A copy may lack that folder, since it is empty.
	entries, err := os.ReadDir(d.root)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return !isForeign(e.Name()) }) {
		return nil
	}
	return fmt.Errorf("%s is missing or empty: check that it is mounted, or start a new archive there with "+
		"`stele archive init -store LOCATION -cluster NAME`", d.root)
}

// leaveToOwner gives what Init has created to the directory's owner, in case root has run it for a service.
func (d *dir) leaveToOwner() error {
	for _, name := range []string{partial, probeKey, labelKey} {
		if err := fileowner.Inherit(filepath.Join(d.root, name), d.root); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return raftlog.Retry(fmt.Errorf("archive: %w", err))
		}
	}
	return nil
}

// unlessUnmounted returns err, or the error of mounted if that is why a file is missing.
func (d *dir) unlessUnmounted(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return cmp.Or(d.mounted(), err)
	}
	return err
}

func (d *dir) path(op, key string) (string, error) {
	name, err := filepath.Localize(key)
	if err != nil || key == "." {
		return "", &fs.PathError{Op: op, Path: key, Err: fs.ErrInvalid}
	}
	return filepath.Join(d.root, name), nil
}

// Create links a complete file to its name, which unlike a rename fails if that exists.
func (d *dir) Create(_ context.Context, key string, data []byte) error {
	path, err := d.path("create", key)
	if err != nil {
		return err
	}

	temporary, err := d.write(data, filepath.Dir(path))
	if err != nil {
		return unwritable(err)
	}
	defer os.Remove(temporary)

	linked := os.Link(temporary, path)
	if linked != nil && !errors.Is(linked, fs.ErrExist) {
		return unwritable(linked)
	}

	// An object that exists may come from a call that failed before this.
	for folder := path; folder != filepath.Dir(d.root) && folder != filepath.Dir(folder); {
		folder = filepath.Dir(folder)
		err := durable.SyncDir(folder)
		foreignParent := folder != d.root && folder == filepath.Dir(d.root) && fsync.IsImpossible(err)
		if err != nil && !foreignParent {
			return err
		}
	}
	return linked
}

// unwritable returns the error of Create for a file that could not be written. It matches neither fs.ErrExist nor
// fs.ErrNotExist, and tells what only a person can end; see [Store].
func unwritable(err error) error {
	switch {
	case errors.Is(err, fs.ErrPermission), errors.Is(err, errors.ErrUnsupported): // either may mean no hard links
		return err
	case errors.Is(err, syscall.EROFS):
		return fmt.Errorf("%w: %w", fs.ErrPermission, err)
	case errors.Is(err, syscall.ENOTDIR):
		return fmt.Errorf("%w: %v", fs.ErrInvalid, err)
	}
	return errors.New(err.Error())
}

// write creates a folder, and returns the path of a new synced file elsewhere.
func (d *dir) write(data []byte, folder string) (path string, err error) {
	scratch := filepath.Join(d.root, partial)
	if err := d.mounted(); err != nil {
		return "", err
	}
	if err := cmp.Or(os.MkdirAll(scratch, 0o700), os.MkdirAll(folder, 0o700)); err != nil {
		return "", err
	}
	d.used.Store(true)
	d.swept.Do(func() { sweep(scratch) })

	f, err := os.CreateTemp(scratch, "")
	if err != nil {
		return "", err
	}
	if _, err = f.Write(data); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		_ = os.Remove(f.Name()) // or sweep does
	}
	return f.Name(), err
}

// sweep removes the files that crashed writers have left. What it misses only takes space.
func sweep(scratch string) {
	entries, _ := os.ReadDir(scratch)
	for _, e := range entries {
		if info, err := e.Info(); err == nil && time.Since(info.ModTime()) > 24*time.Hour {
			_ = os.Remove(filepath.Join(scratch, e.Name()))
		}
	}
}

func (d *dir) Get(_ context.Context, key string) ([]byte, error) {
	path, err := d.path("read", key)
	if err != nil {
		return nil, err
	}
	data, err := os.ReadFile(path)
	if err == nil {
		d.used.Store(true)
	}
	return data, d.unlessUnmounted(err)
}

func (d *dir) List(ctx context.Context, prefix string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		top := path.Dir(prefix)
		err := fs.WalkDir(os.DirFS(d.root), top, func(key string, e fs.DirEntry, err error) error {
			switch {
			case key == top && errors.Is(err, fs.ErrNotExist):
				return cmp.Or(d.mounted(), ctx.Err())
			case err != nil && key != top && isForeign(key): // such as a folder that only root may read
				return fs.SkipDir
			case err != nil:
				return err
			case key != top && !strings.HasPrefix(key, prefix):
				if e.IsDir() {
					return fs.SkipDir
				}
			case !e.IsDir() && !yield(key, nil):
				return fs.SkipAll
			}
			return ctx.Err()
		})
		if err != nil {
			yield("", err)
		}
	}
}

func (d *dir) Delete(_ context.Context, key string) error {
	path, err := d.path("delete", key)
	if err != nil {
		return err
	}
	return d.unlessUnmounted(os.Remove(path))
}

// prune removes a folder and those in it, as far as they are empty. What it misses only takes space.
func (d *dir) prune(folder string) {
	top := filepath.Join(d.root, folder)
	entries, _ := os.ReadDir(top)
	for _, e := range entries {
		if e.IsDir() {
			_ = os.Remove(filepath.Join(top, e.Name()))
		}
	}
	_ = os.Remove(top)
}
