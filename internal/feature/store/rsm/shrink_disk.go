package rsm

import (
	"context"
	"errors"
	"io"
)

// A census misses deletions from before the replica was opened, and those of a few large items. The size of the
// machine's database shows both, once it has been compacted. But a database can also be small because it is
// compressed, so the size is only a reason to measure what a snapshot would take.

// A DiskUser is a Machine that can estimate its size on disk, in bytes. DiskBytes may be called at any time.
type DiskUser interface{ DiskBytes() int64 }

// A diskHistory is what a replica has seen of its machine's size on disk.
type diskHistory struct {
	measured bool  // a snapshot's size has been measured since the replica was opened
	peak     int64 // since the last measurement
}

// add accounts for the present size on disk, and reports whether a snapshot of less than limit bytes has become likely.
func (h *diskHistory) add(size, limit int64) bool {
	h.peak = max(h.peak, size)
	return size < limit && (!h.measured || size < h.peak/2)
}

// supersedeIfSmaller makes a snapshot due if it would take less than half of the last one.
func (r *Replica[R]) supersedeIfSmaller(ctx context.Context, history *diskHistory) {
	machine, ok := r.machine.(DiskUser)
	if !ok {
		return
	}

	last := r.progress().last
	size := machine.DiskBytes()
	if !history.add(size, last.size/2) {
		return
	}

	_, err := r.measureSnapshot(ctx, last.size/2, false)
	if err != nil && !errors.Is(err, errOverLimit) {
		return // the next check tries again
	}

	*history = diskHistory{measured: true, peak: size}
	if err == nil {
		r.supersede(last.next)
	}
}

var errOverLimit = errors.New("state: the snapshot exceeds the limit of its measurement")

// measureSnapshot returns the size of a snapshot in bytes, or errOverLimit. If compressed is set, it estimates the
// size on disk.
func (r *Replica[R]) measureSnapshot(ctx context.Context, limit int64, compressed bool) (int64, error) {
	w := &limitedDiscarder{ctx: ctx, left: limit, compressed: compressed}
	err := r.withCapture(func(_ progress, write func(io.Writer) error) error { return write(w) })
	if w.left < 0 {
		return 0, errOverLimit
	}
	return limit - w.left, err
}

// A limitedDiscarder is like a discarder, but fails once left, in bytes, is negative.
type limitedDiscarder struct {
	ctx        context.Context
	left       int64
	compressed bool // it counts the bytes after compression
}

func (d *limitedDiscarder) Write(p []byte) (int, error) {
	size := float64(len(p))
	if d.compressed {
		size /= storedChunk{data: p}.compression()
	}

	d.left -= int64(size)
	if d.left < 0 {
		return 0, errOverLimit
	}
	return len(p), d.ctx.Err()
}
