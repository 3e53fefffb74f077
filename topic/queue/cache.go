package queue

import (
	"fmt"
	"sync"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/ext"
)

// chunkBytes is the size after which a chunk takes no further batch.
const chunkBytes = 64 << 10

// A chunk holds consecutive records in wire format. It is immutable.
type chunk struct {
	base   storage.Offset
	data   []byte
	bounds []uint32 // record i is data[bounds[i]:bounds[i+1]]
}

func (c *chunk) record(o storage.Offset) []byte {
	if i := o - c.base; i >= 0 && i+1 < storage.Offset(len(c.bounds)) {
		return c.data[c.bounds[i]:c.bounds[i+1]]
	}
	return nil
}

var decoders = sync.Pool{New: func() any { return new(topic.BatchRecords) }}

// readChunk returns a chunk that starts at from.
func readChunk(l ext.Leader, from storage.Offset) (chunk, error) {
	data, err := l.Fetch(from, chunkBytes)
	c := chunk{base: from, data: make([]byte, 0, len(data)+len(data)/8), bounds: []uint32{0}}
	it := decoders.Get().(*topic.BatchRecords)
	defer decoders.Put(it)
	for err == nil && len(data) > 0 && len(c.data) < chunkBytes {
		var b topic.Batch
		if b, data, err = topic.ReadBatch(data); err != nil {
			break
		}
		for it.Reset(b); it.Next(); {
			if it.Offset() >= from {
				c.data = appendRecord(c.data, it.Record())
				c.bounds = append(c.bounds, uint32(len(c.data)))
			}
		}
		err = it.Err()
	}
	if err == nil && c.record(from) == nil {
		err = topic.ErrNotReadable
	}
	if err != nil { // repair or the next command resolves it
		return chunk{}, raftlog.Retry(fmt.Errorf("read offset %d: %w", from, err))
	}
	return c, nil
}

// A window holds the highest chunk that a queue has read, which serves first
// deliveries, and the last other one, which serves retries.
type window struct{ front, back chunk }

// record returns an encoded record, which the caller must not modify.
func (w *window) record(l ext.Leader, o storage.Offset) ([]byte, error) {
	if r := w.front.record(o); r != nil {
		return r, nil
	}
	if r := w.back.record(o); r != nil {
		return r, nil
	}
	c, err := readChunk(l, o)
	if o >= w.front.base {
		w.front = c
	} else {
		w.back = c
	}
	return c.record(o), err
}

func (w *window) size() int {
	return cap(w.front.data) + cap(w.back.data) + 4*(cap(w.front.bounds)+cap(w.back.bounds))
}

// A cache keeps windows between commands, so that workers that take one record at
// a time do not decode its batch each time. When full it evicts at random.
type cache struct {
	limit int

	mu      sync.Mutex
	size    int
	windows map[cacheKey]window
}

type cacheKey struct {
	server  *server
	channel uint8
}

// take removes and returns a window, which may be empty.
func (c *cache) take(key cacheKey) window {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.takeLocked(key)
}

func (c *cache) takeLocked(key cacheKey) window {
	w := c.windows[key]
	delete(c.windows, key)
	c.size -= w.size()
	return w
}

// put returns a window that was taken.
func (c *cache) put(key cacheKey, w window) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if w.size() > c.limit {
		return
	}
	for victim := range c.windows {
		if c.size+w.size() <= c.limit {
			break
		}
		c.takeLocked(victim)
	}
	if c.windows == nil {
		c.windows = map[cacheKey]window{}
	}
	c.windows[key] = w
	c.size += w.size()
}
