package transporttest

import (
	"context"
	"fmt"
	"maps"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/clock"
)

const (
	// waitTimeout bounds the wait for one event.
	waitTimeout = 30 * time.Second
	// hangTimeout is how long a check may go without any method of a transport returning.
	hangTimeout = waitTimeout + 5*time.Second
	// realTimeout bounds a check in real time. Virtual time stands still while a goroutine
	// spins or waits for a mutex.
	realTimeout = 3 * time.Minute
)

// A check is one run of a subtest. It stands in for testing.T, because it must be able to
// abandon goroutines that a broken transport blocks. It is safe for concurrent use.
type check struct {
	ctx context.Context // ends before the cleanups run

	mu struct {
		sync.Mutex
		failure  string // only the first, since the others follow from it
		cleanups []func()
		running  map[string]int // calls in progress, by method
		returned time.Time      // when the last one returned
	}
}

// verify runs a subtest for at most limit in real time. It returns the failure, or "".
func (s Suite) verify(t *testing.T, sub subtest, limit time.Duration) string {
	c := new(check)
	c.mu.running = map[string]int{}
	body := func(t *testing.T) { c.run(sub, s.Make(t)) }

	// start also recovers the panic of a bubble that ends with blocked goroutines.
	done := c.start(func() {
		if s.In == nil {
			body(t)
			return
		}
		s.In(t, body)
	})

	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-done:
	case <-timer.C:
		c.reportHang()
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.failure
}

func (c *check) run(sub subtest, net Network) {
	ctx, cancel := context.WithCancel(context.Background())
	c.ctx = ctx
	c.supervise(func() { sub.run(c, c.watch(net)) })
	cancel() // releases the handlers, for which Close waits

	c.mu.Lock()
	cleanups := c.mu.cleanups
	c.mu.Unlock()
	c.supervise(func() {
		for _, f := range slices.Backward(cleanups) {
			f()
		}
	})
}

// start runs f on a new goroutine, where a panic fails the check.
func (c *check) start(f func()) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer func() {
			if v := recover(); v != nil {
				c.Errorf("panic: %v\n%s", v, debug.Stack())
			}
		}()
		f()
	}()
	return done
}

// supervise runs f until it returns or hangs.
func (c *check) supervise(f func()) {
	done := c.start(f)
	timer := time.NewTimer(hangTimeout)
	defer timer.Stop()

	for {
		select {
		case <-done:
			return
		case <-timer.C:
		}

		c.mu.Lock()
		quiet := time.Since(c.mu.returned)
		c.mu.Unlock()
		if quiet >= hangTimeout {
			c.reportHang()
			return
		}
		timer.Reset(hangTimeout - quiet)
	}
}

// enter records a call of a method until leave is called.
func (c *check) enter(method string) (leave func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.running[method]++

	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.mu.returned = time.Now()
		c.mu.running[method]--
		if c.mu.running[method] == 0 {
			delete(c.mu.running, method)
		}
	}
}

func (c *check) reportHang() { c.Errorf("the check did not finish%s", c.blocked()) }

// blocked returns a clause that names the methods in progress, or "".
func (c *check) blocked() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.mu.running) == 0 {
		return ""
	}
	return "; " + strings.Join(slices.Sorted(maps.Keys(c.mu.running)), " and ") + " did not return"
}

// Errorf implements require.TestingT.
func (c *check) Errorf(format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.failure == "" {
		c.mu.failure = fmt.Sprintf(format, args...)
	}
}

// FailNow implements require.TestingT.
func (c *check) FailNow() { runtime.Goexit() }

// Cleanup registers f to run after the check, before those registered earlier.
func (c *check) Cleanup(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.cleanups = append(c.mu.cleanups, f)
}

// await blocks a handler until release is closed or the check ends.
func (c *check) await(release <-chan struct{}) {
	select {
	case <-release:
	case <-c.ctx.Done():
	}
}

// pause waits for d, or until the check ends.
func (c *check) pause(d time.Duration) { _ = clock.Sleep(c.ctx, d, nil) }

// put sends v, unless the check ends first.
func put[T any](t *check, c chan<- T, v T) {
	select {
	case c <- v:
	case <-t.ctx.Done():
	}
}
