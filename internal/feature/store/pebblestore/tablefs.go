package pebblestore

import (
	"bufio"
	"errors"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// tableBuffer is the size of the writes to a table, in bytes.
const tableBuffer = 128 << 10

// tableFS buffers the writes to tables. Pebble makes a system call for each 4 KiB.
// It only appends to a table, and reads none before it has synced it.
type tableFS struct{ vfs.FS }

func (fs tableFS) Unwrap() vfs.FS { return fs.FS }

func (fs tableFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, c)
	if err != nil || !strings.HasSuffix(name, ".sst") {
		return f, err
	}
	return tableFile{f, bufio.NewWriterSize(f, tableBuffer)}, nil
}

// A tableFile drops its buffer at Close, because abandoning a database must not wait for disk space.
// Pebble syncs each table that it keeps.
type tableFile struct {
	vfs.File
	buffer *bufio.Writer
}

func (f tableFile) Write(b []byte) (int, error) { return f.buffer.Write(b) }

func (f tableFile) Sync() error { return errors.Join(f.buffer.Flush(), f.File.Sync()) }

func (f tableFile) SyncData() error { return errors.Join(f.buffer.Flush(), f.File.SyncData()) }

func (f tableFile) SyncTo(length int64) (bool, error) {
	if err := f.buffer.Flush(); err != nil {
		return false, err
	}
	return f.File.SyncTo(length)
}
