// Package hostcall wraps code supplied by the host program. It turns panics into
// errors, and tracks calls in progress so that shutdown can tell blocked host
// code from a slow disk.
package hostcall

import (
	"context"
	"errors"
	"fmt"
	"math/bits"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
)

// Guard tracks the host code of one node. Register all sites before use.
type Guard struct {
	log   *zap.Logger
	sites []*Site
}

// New returns a Guard that logs panics to log, and a guarded copy of log.
func New(log *zap.Logger) (*Guard, *zap.Logger) {
	g := &Guard{log: zap.NewNop()} // the logger's own panics cannot be logged
	g.log = g.Site("Logger").logger(log)
	return g, g.log
}

// Site registers one piece of host code under the name of its Config field.
func (g *Guard) Site(name string) *Site {
	s := NewSite(g.log, name)
	g.sites = append(g.sites, s)
	return s
}

// A site is blocked if it is active in blockedSamples consecutive samples.
const (
	sampleInterval = 50 * time.Millisecond
	blockedSamples = 5
)

// Wait waits for done to be closed. Once ctx has ended, it gives up if host code
// is blocked, with an error that names it and wraps ctx.Err().
func (g *Guard) Wait(ctx context.Context, done <-chan struct{}) error {
	select {
	case <-done:
		return nil
	case <-ctx.Done():
	}
	ticker := time.NewTicker(sampleInterval)
	defer ticker.Stop()
	samples := make([]int, len(g.sites))
	for {
		select {
		case <-done:
			return nil
		case <-ticker.C:
		}
		for i, s := range g.sites {
			if s.active.Load() <= 0 {
				samples[i] = 0
				continue
			}
			samples[i]++
			if samples[i] == blockedSamples {
				return fmt.Errorf("a call to %s has not returned: %w", s.name, ctx.Err())
			}
		}
	}
}

// Site is one piece of host code. It is safe for concurrent use.
type Site struct {
	name   string
	log    *zap.Logger
	active atomic.Int64
	panics atomic.Uint64
}

// NewSite returns a Site that recovers panics but belongs to no Guard.
func NewSite(log *zap.Logger, name string) *Site { return &Site{name: name, log: log} }

// Do calls f, which should return promptly, and returns its error or its panic.
func (s *Site) Do(f func() error) (err error) {
	s.active.Add(1)
	defer s.active.Add(-1)
	defer s.recoverInto(&err)
	return f()
}

// DoApart is Do on a goroutine of its own, so that a call of runtime.Goexit is an error too.
func (s *Site) DoApart(f func() error) error {
	result := make(chan error, 1)
	go func() {
		err := errGoexit
		defer func() { result <- err }()
		err = s.Do(f)
	}()
	return <-result
}

var errGoexit = errors.New("the function ended its goroutine")

// Run is Do for a function that cannot report an error.
func (s *Site) Run(f func()) {
	_ = s.Do(func() error { f(); return nil })
}

// DoContext is Do for a function that may block until ctx ends.
func (s *Site) DoContext(ctx context.Context, f func() error) (err error) {
	stop := context.AfterFunc(ctx, func() { s.active.Add(1) })
	defer func() {
		if !stop() {
			s.active.Add(-1)
		}
	}()
	defer s.recoverInto(&err)
	return f()
}

func (s *Site) recoverInto(err *error) {
	v := recover()
	if v == nil {
		return
	}
	*err = fmt.Errorf("%s panicked: %v", s.name, v)
	// A function may panic for every record, so log only at powers of two.
	if n := s.panics.Add(1); bits.OnesCount64(n) == 1 {
		s.log.Error("host function panicked", zap.String("function", s.name), zap.Any("panic", v), zap.Uint64("count", n), zap.Stack("stack"))
	}
}

// Callback returns f with its panics recovered and logged, or nil if f is nil.
func Callback[T any](log *zap.Logger, name string, f func(T)) func(T) {
	if f == nil {
		return nil
	}
	s := NewSite(log, name)
	return func(v T) { s.Run(func() { f(v) }) }
}

// Trace guards a trace function and the functions it returns. If trace is nil,
// so is the result.
func Trace[Op any](
	s *Site,
	trace func(context.Context, Op) (context.Context, func(error)),
) func(context.Context, Op) (context.Context, func(error)) {
	if trace == nil {
		return nil
	}
	return func(ctx context.Context, op Op) (context.Context, func(error)) {
		var returned func(error)
		s.Run(func() { ctx, returned = trace(ctx, op) })
		if returned == nil {
			return ctx, nil
		}
		end := returned // captured by value, which saves an allocation
		return ctx, func(err error) { s.Run(func() { end(err) }) }
	}
}
