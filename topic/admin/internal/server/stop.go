package server

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
)

// desk counts the requests that a server works on, and takes no more in when the
// node stops. It is safe for concurrent use.
type desk struct {
	sync.Mutex
	busy  int
	empty chan struct{} // nil: it takes requests in; closed when none is worked on any more
}

// enter takes a request in; leave is called behind it.
func (d *desk) enter() bool {
	d.Lock()
	defer d.Unlock()
	if d.empty != nil {
		return false
	}
	d.busy++
	return true
}

func (d *desk) leave() {
	d.Lock()
	defer d.Unlock()
	d.busy--
	if d.busy == 0 && d.empty != nil {
		close(d.empty)
	}
}

// close takes no more in. The channel is closed when what was taken in has ended.
func (d *desk) close() <-chan struct{} {
	d.Lock()
	defer d.Unlock()
	if d.empty == nil {
		d.empty = make(chan struct{})
		if d.busy == 0 {
			close(d.empty)
		}
	}
	return d.empty
}

// lastOfConnection has the client send no more on this connection if the node stops:
// what it sends while connections are closed is lost, and it would not know whether
// anything came of it. It is called before the answer begins.
func (s *Server) lastOfConnection(w http.ResponseWriter) {
	if s.life.Err() != nil {
		w.Header().Set("Connection", "close")
	}
}

// Close implements admin.Handler.Close.
func (s *Server) Close(ctx context.Context) error {
	s.endLife()
	answered := s.desk.close()
	err := s.closeProducers(ctx)
	select {
	case <-answered:
		return err
	case <-ctx.Done():
		return errors.Join(err, fmt.Errorf("admin: requests are still in progress: %w", ctx.Err()))
	}
}
