package pebblestore

import (
	"bufio"
	"context"
	"errors"
	"io"
	"strings"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/notify"
)

const (
	// tableBuffer is the size of the writes to a table, in bytes.
	tableBuffer = 128 << 10
	// spacePoll is the interval at which a write that waits for space checks the disk.
	spacePoll = time.Second
)

// tableFS buffers the writes to tables. Pebble makes a system call for each 4 KiB.
// It only appends to a table, and reads none before it has synced it.
//
// One small command can start a flush or a compaction that is larger than the node's reserve, and a restart would
// repeat it. No durability depends on a table, so its writes wait for space before they would stall the node.
type tableFS struct {
	vfs.FS
	awaitSpace func(bytes int) error
}

func (fs tableFS) Unwrap() vfs.FS { return fs.FS }

func (fs tableFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, c)
	if err != nil || !strings.HasSuffix(name, ".sst") {
		return f, err
	}
	return tableFile{f, bufio.NewWriterSize(waitingWriter{f, fs.awaitSpace}, tableBuffer)}, nil
}

// A waitingWriter waits for disk space before each write.
type waitingWriter struct {
	to         io.Writer
	awaitSpace func(bytes int) error
}

func (w waitingWriter) Write(b []byte) (int, error) {
	if err := w.awaitSpace(len(b)); err != nil {
		return 0, err
	}
	return w.to.Write(b)
}

// awaitSpace waits until the disk can spare that many bytes. It returns ENOSPC if ctx ends or the node closes first.
func (m *Memory) awaitSpace(ctx context.Context, bytes int) error {
	for m.Spares != nil && !m.Spares(int64(bytes)) {
		if clock.Sleep(ctx, spacePoll, m.Closing) != nil || notify.Closed(m.Closing) {
			return syscall.ENOSPC
		}
	}
	return nil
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
