package ingress

import (
	"context"
	"errors"
	"io/fs"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/ingress/spool"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A gate keeps records out of a node that is being decommissioned.
//
// A node that has reported an empty backlog may be removed at any time. After a crash,
// its stored metadata may predate the decommission, so an empty file remembers it.
type gate struct {
	fs        storage.FS
	marker    string
	inherited bool         // the marker existed at startup
	admitting atomic.Int64 // calls between the check and the spool

	mu              sync.Mutex
	running, marked bool // keepMarker runs; it has synced the marker
}

func (s *Service) openGate(cfg Config) error {
	g := &s.gate
	g.fs = cfg.FS
	g.marker = cfg.FS.PathJoin(cfg.Dir, "DRAINING")
	_, err := g.fs.Stat(g.marker)
	if g.inherited = err == nil; g.inherited {
		g.running = true
		s.host.Go(s.keepMarker)
	} else if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func (s *Service) staying() bool {
	if s.gate.inherited && !notify.Closed(s.env.Meta.CaughtUp()) {
		return false
	}
	self, ok := s.env.Meta.Member(s.env.Node)
	return ok && !self.Liveness.Draining()
}

// closed reports whether Drain was called, also by an earlier run, for a decommission that may still be in progress.
func (g *gate) closed() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.running
}

// admit appends items unless the node is draining. With untilDrain, it goes on until Drain is called.
func (s *Service) admit(items []copystate.Item, untilDrain bool) (*spool.Write, error) {
	s.gate.admitting.Add(1)
	defer s.gate.admitting.Add(-1)

	open := untilDrain && !s.gate.closed()
	if !open && !s.staying() {
		return nil, topic.ErrDraining
	}
	return s.spool.Append(items)
}

// Drain returns the size of the backlog, in bytes, or 1 if it is empty but may still grow. Call it once
// the local metadata say that the node is draining. After it has returned 0, no record is accepted, even after
// a restart, unless the decommission is cancelled. It does not block.
func (s *Service) Drain() uint64 {
	g := &s.gate

	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.running {
		g.running = s.host.Go(s.keepMarker)
	}
	pending := min(g.admitting.Load(), 1) // first, since these calls add to the backlog

	// Without the marker, a restart could accept records again.
	if !g.marked {
		pending = 1
	}
	return uint64(max(pending, s.spool.Backlog()))
}

// keepMarker creates the marker, and removes it once the decommission is cancelled.
func (s *Service) keepMarker() {
	g := &s.gate
	defer func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.running = false
	}()

	f, err := spool.Create(g.fs, g.marker)
	if err != nil { // the next Drain tries again
		s.env.Logger.Warn("cannot record the decommission", zap.Error(err))
		return
	}
	_ = f.Close() // it is empty

	ctx, done := context.WithCancel(s.env.Life)
	defer done()
	clock.Loop(ctx, s.env.Meta.CaughtUp(), func() clock.Wake {
		_, changed := s.env.Meta.Watch()
		g.mu.Lock()
		staying := s.staying()
		g.marked = !staying
		g.mu.Unlock()
		if staying {
			_ = g.fs.Remove(g.marker) // otherwise the next start does
			done()
		}
		return clock.Wake{On: changed}
	})
}
