package producer

import (
	"slices"

	"github.com/stelelog/stele/internal/bufpool"
	"github.com/stelelog/stele/topic/record"
)

// A new chunk is as large as the records that wait in its queue, within these limits. Many
// queues with few records thus need little memory.
const (
	minChunk = 1 << 10
	maxChunk = 64 << 10
)

// A chunk holds copies of the keys and values of a queue's asynchronous calls, from the call until
// its record is in a batch. It is guarded by the queue's lock.
//
// The copies are adjacent, in the order in which a batch reads them. That costs a flood of
// small records fewer cache misses than a buffer for each call.
type chunk struct {
	bytes []byte // from bufpool
	calls int    // that refer to it
}

// clone returns a copy of b, which is nil only if b is.
func (k *chunk) clone(b []byte) []byte {
	if b == nil {
		return nil
	}

	start := len(k.bytes)
	k.bytes = append(k.bytes, b...)
	return k.bytes[start:]
}

// ownRecordLocked makes an asynchronous call refer to copies of its slices, so that the caller may
// reuse its own.
func (q *queue) ownRecordLocked(c *call) {
	r := &c.one[0]
	k := q.mu.chunk
	if size := r.Size(); k == nil || size > cap(k.bytes)-len(k.bytes) {
		usual := min(max(int(q.waiting.Load()), minChunk), maxChunk)
		if size > maxChunk/4 { // so few would fit that much of the chunk could stay empty
			usual = size
		}
		k = &chunk{bytes: bufpool.Get(max(size, usual))}
		q.mu.chunk = k
	}
	k.calls++
	c.chunk = k

	r.Key = k.clone(r.Key)
	r.Value = k.clone(r.Value)
	r.Headers = slices.Clone(r.Headers)
	for i := range r.Headers {
		r.Headers[i].Value = k.clone(r.Headers[i].Value)
	}
}

// releaseRecordLocked gives up the copies of a call that is in a batch or has ended, if it has any.
func (q *queue) releaseRecordLocked(c *call) {
	k := c.chunk
	if k == nil {
		return
	}
	c.chunk = nil
	c.one[0] = record.Record{} // or it would keep the chunk from being collected

	k.calls--
	if k.calls > 0 {
		return
	}
	if q.mu.chunk == k { // an idle queue holds no memory
		q.mu.chunk = nil
	}
	bufpool.Put(k.bytes)
}
