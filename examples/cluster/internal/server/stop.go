package server

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"sync"
	"time"

	"go.uber.org/zap"
)

// desk counts the requests in progress, and rejects new ones when the node stops. It is safe
// for concurrent use.
type desk struct {
	sync.Mutex
	busy  int
	empty chan struct{} // nil until close; closed when no request is in progress
}

// enter admits a request. The caller must then call leave.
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
	if d.busy--; d.busy == 0 && d.empty != nil {
		close(d.empty)
	}
}

// close rejects further requests. The channel is closed when those in progress have ended.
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

// lastOfConnection closes the connection after this response if the node is stopping. A request
// sent while connections are being closed would have an unknown outcome. Call it before writing
// the response.
func (s *Server) lastOfConnection(w http.ResponseWriter) {
	if s.life.Err() != nil {
		w.Header().Set("Connection", "close")
	}
}

// Stop shuts the node down gracefully. It completes the requests in progress and redirects
// following readers. It then transfers leaderships, while new requests get a response that
// sends them to another node, and only then closes connections. It aborts after the timeout or
// on a second signal.
func (s *Server) Stop(timeout time.Duration, signals <-chan os.Signal, log *zap.Logger) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	aborted := make(chan struct{})
	done := make(chan struct{})
	go func() {
		defer close(aborted)
		select {
		case <-signals:
			log.Warn("aborting")
			cancel()
			s.node.Abort()
		case <-ctx.Done():
			s.node.Abort()
		case <-done:
		}
	}()
	s.endLife()
	answered := s.desk.close()
	if err := s.closeProducer(min(timeout/2, 3*time.Second)); err != nil {
		log.Warn("some records have no result", zap.Error(err))
	}
	handOver, enough := context.WithTimeout(ctx, timeout/2)
	select {
	case <-answered:
	case <-handOver.Done(): // slow clients and requests without a quorum get at most half of the timeout
	}
	enough()
	err := errors.Join(s.node.Close(ctx), s.http.Shutdown(ctx))
	late := ctx.Err()
	close(done)
	<-aborted
	_ = s.http.Close()
	switch {
	case errors.Is(late, context.DeadlineExceeded):
		return fmt.Errorf("aborted: the stop took longer than %v", timeout)
	case late != nil:
		return errors.New("aborted by a second signal")
	case err != nil:
		return fmt.Errorf("stop: %w", err)
	}
	log.Info("stopped")
	return nil
}
