package backup

import (
	"cmp"
	"context"
	"io"
	"sync"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/stelelog/stele/internal/engine/access"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/storage"
)

// A long chain has a small frame per partition and increment. Loading each alone would cost a round of
// replication, so the frames of a partition wait until they fill a chunk, or maxPending bytes wait in all.
const (
	chunkBytes = readBytes / 2
	maxPending = 16 << 20
	// maxSending bounds the bytes of the loads in progress, and minWeight thereby their number.
	maxSending = 4 << 20
	minWeight  = maxSending / 64
)

// A tail is the end of a staged partition.
type tail struct {
	end     storage.Offset // of the batches that were sent or wait
	sent    storage.Offset
	stamp   int64         // append time of the last batch, in Unix ms
	waiting []byte        // batches
	done    chan struct{} // closed if the last chunk that was sent is loaded; nil if there is none
}

// extend returns the chunk that appends batches which are in no log. Their times are only those of
// their writers' clocks, so it raises them: the partition would take an earlier time for a
// correction of its own, and age its records and message IDs.
func (t *tail) extend(batches []byte) access.Chunk {
	for b, rest, err := batch.Read(batches); err == nil; b, rest, err = batch.Read(rest) {
		t.stamp = max(t.stamp, b.Stamp())
		b.SetStamp(t.stamp)
	}

	from := t.end
	t.end = setOffsets(batches, from)
	return access.Chunk{From: from, To: t.end, Batches: batches}
}

// load reads the chain into staged topics, and returns the first error of either side.
func (r *restore) load(ctx context.Context, archives []io.Reader) error {
	var reporting sync.WaitGroup
	defer reporting.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	reporting.Go(func() { r.reportProgress(ctx) })

	r.loads, r.loading = errgroup.WithContext(ctx)
	r.sending = semaphore.NewWeighted(maxSending)

	err := r.chain.read(archives)
	if err == nil {
		r.sendAll()
		err = r.loading.Err()
	}

	if err != nil {
		cancel(err)
	}
	if cmp.Or(r.loads.Wait(), err) != nil {
		return context.Cause(r.loading)
	}
	return nil
}

// batches adds a frame to the tail of its partition.
func (r *restore) batches(topic int, p uint32, data []byte, end storage.Offset) error {
	h := &r.chain.header.topics[topic]
	t := r.staged[h.name]
	if t == nil || !r.wants(h.name) || r.deletedLater(h, p, end) {
		return r.loading.Err()
	}

	last := &t.tails[p]
	if err := r.charge(end-last.end, len(data)); err != nil {
		return err
	}
	if len(data) >= chunkBytes { // it may be as large as a request can be
		r.send(t, p)
	}

	for rest := data; len(rest) > 0; {
		var b batch.Batch
		b, rest = batch.Split(rest)
		last.stamp = b.Stamp()
	}
	last.end = end
	last.waiting = append(last.waiting, data...)
	r.pending += len(data)

	if len(last.waiting) >= chunkBytes {
		r.send(t, p)
	}
	if r.pending > maxPending {
		r.sendAll()
	}
	return r.loading.Err()
}

// deletedLater reports whether the records of a partition below end are known to be needless. Message
// IDs outlive their records.
func (r *restore) deletedLater(h *topicHeader, p uint32, end storage.Offset) bool {
	if r.last == nil || !r.last.has(h) || h.config.DeduplicationWindow != 0 {
		return false
	}
	spans := r.last.find(h.name).partitions
	return int(p) < len(spans) && end <= spans[p].start
}

func (r *restore) sendAll() {
	for _, t := range r.staged {
		r.sendTopic(t)
	}
}

func (r *restore) sendTopic(t *stagedTopic) {
	for p := range t.tails {
		r.send(t, uint32(p))
	}
}

// send starts a load of the batches that wait, which follows the previous one of its partition. It does
// nothing once r.loading has ended.
func (r *restore) send(t *stagedTopic, p uint32) {
	last := t.tails[p]
	weight := int64(min(max(len(last.waiting), minWeight), maxSending))
	if len(last.waiting) == 0 || r.sending.Acquire(r.loading, weight) != nil {
		return
	}

	name := t.Name
	to := t.partition(p)
	done := make(chan struct{})
	t.tails[p] = tail{end: last.end, sent: last.end, stamp: last.stamp, done: done}
	r.pending -= len(last.waiting)

	r.loads.Go(func() error {
		defer r.sending.Release(weight)
		err := r.await(last.done)
		if err == nil {
			chunk := access.Chunk{From: last.sent, To: last.end, Batches: last.waiting}
			err = r.bounded(r.loading, func(ctx context.Context) error { return r.loader.Load(ctx, to, chunk) })
		}
		// After a failure, done stays open, so that the partition's next chunk is not loaded.
		if err == nil {
			close(done)
		}
		return wrap(err, "restore %s/%d", name, p)
	})
}

func (r *restore) await(done <-chan struct{}) error {
	if done == nil {
		return nil
	}
	select {
	case <-done:
		return nil
	case <-r.loading.Done():
		return r.loading.Err()
	}
}
