package server

import (
	"context"
	"crypto/rand"
	"net/http"
	"sync"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// Records that a node has sent may still be in a socket's buffer when their receiver dies. So the
// node sends a line after each batch, and the receiver confirms that line in a second request. The
// confirmation cannot travel in the body of the first request, because proxies buffer a whole body.

// confirmations holds the batches that await their confirmation, at most one for each request in
// progress. The zero value is empty, and safe for concurrent use.
type confirmations struct {
	mu      sync.Mutex
	waiting map[string]chan struct{} // by the ID of the batch
}

// await ends a batch in out, and waits until the caller has confirmed it.
func (c *confirmations) await(ctx context.Context, out *recordWriter) error {
	id := rand.Text() // no other user can guess it
	confirmed := c.add(id)
	defer c.release(id)

	out.line(api.BatchLine{Batch: id})
	if err := out.flush(); err != nil {
		return err
	}

	select {
	case <-confirmed:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c *confirmations) add(id string) <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.waiting == nil {
		c.waiting = map[string]chan struct{}{}
	}
	c.waiting[id] = make(chan struct{})
	return c.waiting[id]
}

// release ends the wait for a batch, and reports whether there was one.
func (c *confirmations) release(id string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	confirmed, found := c.waiting[id]
	if found {
		close(confirmed)
		delete(c.waiting, id)
	}
	return found
}

type confirmBatchIn struct {
	groupRef
	Batch string `param:"batch,required,private" help:"<ID> in the line that ended the batch"`
}

// errOtherNode has no status of 500 or more, which would make a load balancer take the node for broken.
var errOtherNode = &requestError{http.StatusMisdirectedRequest, stele.OutcomeRetry,
	"this node awaits no confirmation of that batch; if a load balancer chose the node, bypass the load balancer"}

func (s *Server) confirmBatch(_ context.Context, in confirmBatchIn) (none, error) {
	if !s.unconfirmed.release(in.Batch) {
		return none{}, errOtherNode
	}
	return none{}, nil
}
