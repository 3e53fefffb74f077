package server

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
)

// requestCounter counts the requests in progress, and admits no more once the
// node stops. It is safe for concurrent use.
type requestCounter struct {
	sync.Mutex
	busy  int
	empty chan struct{} // nil until close is called; closed when the last request has ended
}

// enter reports whether a request is admitted. If so, the caller must call leave when it ends.
func (c *requestCounter) enter() bool {
	c.Lock()
	defer c.Unlock()
	if c.empty != nil {
		return false
	}
	c.busy++
	return true
}

func (c *requestCounter) leave() {
	c.Lock()
	defer c.Unlock()
	c.busy--
	if c.busy == 0 && c.empty != nil {
		close(c.empty)
	}
}

// close stops admitting requests. The channel is closed when all admitted requests have ended.
func (c *requestCounter) close() <-chan struct{} {
	c.Lock()
	defer c.Unlock()
	if c.empty == nil {
		c.empty = make(chan struct{})
		if c.busy == 0 {
			close(c.empty)
		}
	}
	return c.empty
}

// lastOfConnection asks the client to close its connection if the node stops or is about to refuse
// writes. A load balancer only steers new connections away, and a request that is sent while the
// server closes the connection has an unknown outcome. It must be called before the response begins.
func (s *Server) lastOfConnection(w http.ResponseWriter) {
	if s.lifetime.Err() != nil || s.drained() {
		w.Header().Set("Connection", "close")
	}
}

// Close implements admin.Handler.Close.
func (s *Server) Close(ctx context.Context) error {
	s.endLifetime()
	answered := s.desk.close()
	err := s.closeProducers(ctx)
	select {
	case <-answered:
		return err
	case <-ctx.Done():
		return errors.Join(err, fmt.Errorf("admin: requests are still in progress: %w", ctx.Err()))
	}
}
