package fetch

import (
	"context"
	"sync"

	"github.com/stelelog/stele/internal/engine/access/tap"
	"github.com/stelelog/stele/storage"
)

// A Hint tells a stream which replica has records. Without it, a stream that polls a replica which has
// fallen behind notices only when the poll times out. It is safe for concurrent use, and the zero
// Hint is ready for use.
type Hint struct {
	mu struct {
		sync.Mutex
		node storage.NodeID // 0 once a stream has taken it
		end  storage.Offset

		awaited   storage.Offset     // by the stream that waits
		interrupt context.CancelFunc // nil unless a stream waits
	}
}

// Offer reports that the replica on node has the records below end.
func (h *Hint) Offer(node storage.NodeID, end storage.Offset) {
	h.mu.Lock()
	defer h.mu.Unlock()

	h.mu.node = node
	h.mu.end = end
	if h.mu.interrupt != nil && end > h.mu.awaited {
		h.mu.interrupt()
	}
}

// await is like log.Await, but returns an offered node as soon as there is one.
func (h *Hint) await(ctx context.Context, log tap.Log, offset storage.Offset) (storage.NodeID, error) {
	for {
		polling, interrupt := context.WithCancel(ctx)
		node := h.take(offset, interrupt)

		var err error
		if node == 0 {
			node, err = log.Await(polling, offset)
		}

		interrupted := err != nil && polling.Err() != nil && ctx.Err() == nil
		interrupt()
		if !interrupted {
			return node, err
		}
	}
}

// take returns an offered node that has the record at offset, or 0. A later offer calls interrupt.
// Each offer is used once, so that a node that has failed since does not keep the stream.
func (h *Hint) take(offset storage.Offset, interrupt context.CancelFunc) (node storage.NodeID) {
	h.mu.Lock()
	defer h.mu.Unlock()

	h.mu.awaited = offset
	h.mu.interrupt = interrupt
	if h.mu.end > offset {
		node = h.mu.node
		h.mu.node = 0
	}
	return node
}
