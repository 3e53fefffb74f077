// Package filewatch finds file operations that do not return.
//
// Package storage registers each operation in a data directory, and the raft loop ages them with its
// ticks. An operation therefore reads no clock, and a paused process does not mistake the pause for a stall.
package filewatch

import (
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/disk/leftover"
)

// slowDiskRate is the throughput, in bytes per second, down to which a disk counts as advancing.
const slowDiskRate = 2 << 20

// rateMemory is the time over which a disk's throughput is averaged.
const rateMemory = 5 * time.Second

// An Op is a file operation in progress.
type Op struct {
	Name  string // such as "write"
	Path  string
	Bytes int64 // that it may have to transfer
	Age   time.Duration

	direct int64 // bytes of direct writes that a sync covers, in addition to Bytes
}

// Late returns the part of the operation's age that its size does not explain. It can be negative.
func (o Op) Late() time.Duration {
	return o.Age - time.Duration(float64(o.Bytes)/slowDiskRate*float64(time.Second))
}

// A Watch holds the operations in progress. The zero value is ready, and it is safe for concurrent use.
type Watch struct {
	mu     sync.Mutex
	ops    []Op // by Slot; as many as have run at once
	free   []Slot
	synced float64 // bytes of the syncs that ended within about rateMemory

	direct map[string]int64 // by path of an open file: the bytes of direct writes since its last sync
}

// A Disk is a file system with the Watch on its operations.
type Disk struct {
	*Watch
	// FS neither waits for space nor draws on the reserve, so it suits files that a node can do without.
	FS vfs.FS
	// Leftovers holds the obsolete files in the directory whose removal has failed.
	Leftovers *leftover.Set
	// Lost returns an error once the store has found its directory deleted or replaced. It does not block.
	Lost func() error
	// Spares reports whether a file that can wait may grow by that many bytes, which must leave the node enough of its
	// reserve to run and to restart. It measures the disk.
	Spares func(bytes int64) bool
}

// A Slot identifies an operation until it ends.
type Slot int

// Begin registers an operation.
func (w *Watch) Begin(name, path string, bytes int64) Slot {
	w.mu.Lock()
	defer w.mu.Unlock()

	if len(w.free) == 0 {
		w.free = append(w.free, Slot(len(w.ops)))
		w.ops = append(w.ops, Op{})
	}

	slot := w.free[len(w.free)-1]
	w.free = w.free[:len(w.free)-1]
	w.ops[slot] = Op{Name: name, Path: path, Bytes: bytes}

	if name == "sync" || name == "close" {
		w.ops[slot].direct = w.direct[path]
		delete(w.direct, path)
	}
	return slot
}

// NoteDirect notes a direct write to a file that is also open for syncs. It bypasses the page cache, but the device
// or its hypervisor may still cache it, and the file's next sync then has to wait for it.
func (w *Watch) NoteDirect(path string, bytes int64) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.direct == nil {
		w.direct = map[string]int64{}
	}
	w.direct[path] += bytes
}

// End notes that an operation has returned.
func (w *Watch) End(slot Slot) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if op := w.ops[slot]; op.Name == "sync" {
		w.synced += float64(op.Bytes + op.direct)
	}
	w.ops[slot] = Op{}
	w.free = append(w.free, slot)
}

// Advance adds d to the age of all operations.
func (w *Watch) Advance(d time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.synced *= max(1-d.Seconds()/rateMemory.Seconds(), 0)
	for i := range w.ops {
		if w.ops[i].Name != "" {
			w.ops[i].Age += d
		}
	}
}

// Backlog returns how long a working disk may need for the writes and syncs in progress. It is short on a disk that
// has little to do, and on one that has lately been fast.
func (w *Watch) Backlog() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()

	var pending int64
	for _, op := range w.ops {
		if op.Name == "sync" || op.Name == "write" {
			pending += op.Bytes + op.direct
		}
	}

	// A quarter of the recent rate leaves a margin for the work that arrives meanwhile.
	rate := max(w.synced/rateMemory.Seconds()/4, slowDiskRate)
	return time.Duration(float64(pending) / rate * float64(time.Second))
}

// Slowest returns the operation that is late by the most, or the zero Op if none is late.
func (w *Watch) Slowest() (slowest Op) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, op := range w.ops {
		if op.Age > 0 && op.Late() > slowest.Late() {
			slowest = op
		}
	}
	return slowest
}
