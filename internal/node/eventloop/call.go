package eventloop

import (
	"bytes"
	"runtime"
	"runtime/debug"
	"strconv"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/health/problem"
)

// call runs a callback, unless the node is closing.
func (l *Loop) call(e Kind, call func()) {
	if l.ctx.Err() != nil {
		return
	}

	l.calls[e].Add(1)
	now := time.Now()
	l.busySince.Store(&now)
	defer l.busySince.Store(nil)

	var running sync.WaitGroup // a separate goroutine contains runtime.Goexit
	running.Go(func() { l.invoke(e, call) })
	running.Wait()
}

func (l *Loop) invoke(e Kind, call func()) {
	l.goroutine.Store(goroutineID())
	subject := problem.Subject{Worker: "callback Events." + names[e]}
	defer func() {
		if r := recover(); r != nil {
			l.panics.Add(1)
			l.cfg.Problems.Failed(problem.CallbackFailing, subject, "")
			l.cfg.Logger.Error("an Events callback panicked",
				zap.String("event", names[e]),
				zap.Any("panic", r),
				zap.ByteString("stack", debug.Stack()))
		}
	}()
	call()
	l.cfg.Problems.Succeeded(problem.CallbackFailing, subject)
}

// Busy returns how long the current callback has been running, or 0.
func (l *Loop) Busy() time.Duration {
	since := l.busySince.Load()
	if since == nil {
		return 0
	}
	return time.Since(*since)
}

// Inside reports whether the caller is an Events callback.
func (l *Loop) Inside() bool {
	id := goroutineID()
	return id != 0 && id == l.goroutine.Load()
}

// goroutineID returns the calling goroutine's ID, or 0 if it is unknown. Close must wait for a
// running callback unless that callback is its caller. The context cannot distinguish the two
// cases, because the host may pass any.
func goroutineID() uint64 {
	b := make([]byte, 64)
	b = bytes.TrimPrefix(b[:runtime.Stack(b, false)], []byte("goroutine "))
	digits, _, _ := bytes.Cut(b, []byte(" "))
	id, _ := strconv.ParseUint(string(digits), 10, 64)
	return id
}

// Stats counts a loop's events.
type Stats struct {
	Calls      map[string]uint64 // by the event's name
	Superseded uint64            // dropped in favor of newer ones
	Panics     uint64
}

// Stats returns the counts since New.
func (l *Loop) Stats() Stats {
	s := Stats{
		Calls:      map[string]uint64{},
		Superseded: l.superseded.Load(),
		Panics:     l.panics.Load(),
	}
	for kind, name := range names {
		s.Calls[name] = l.calls[kind].Load()
	}
	return s
}
