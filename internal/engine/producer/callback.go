package producer

import (
	"context"
	"reflect"
	"runtime"
	"runtime/debug"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/topic/record"
)

// refuse ends a call that was not queued.
func (p *Producer) refuse(c *call, topic string, at record.Position, err error) {
	done := c.done
	c.free()
	p.runCallback(done, topic, at, err)
}

// runCallback calls done, and logs a panic in it.
func (p *Producer) runCallback(done func(record.Position, error), topic string, at record.Position, err error) {
	if done == nil {
		p.withoutCallback(topic, err)
		return
	}
	defer func() {
		if r := recover(); r != nil {
			p.env.Logger.Error("a callback of ProduceAsync panicked", zap.Any("panic", r), zap.ByteString("stack", debug.Stack()))
			p.env.Problems.Failed(problem.CallbackFailing, problem.Subject{Worker: callbackName}, "")
		}
	}()
	done(at, err)
	p.env.Problems.Succeeded(problem.CallbackFailing, problem.Subject{Worker: callbackName})
}

// A callback is listed among the problems as callbackName. It hangs after callbackLimit.
const (
	callbackName  = "callback ProduceAsync"
	callbackLimit = 10 * time.Minute
)

// maxSpare is the largest capacity at which an empty list of callbacks is reused.
const maxSpare = 1024

// A callbackList holds the callbacks being run. It belongs to the queue's callback goroutine.
type callbackList struct {
	endings []completion
	next    int
	calls   *problem.Calls // nil before the first
}

// callBack runs the callbacks of ended calls until none is left. inCallback looks for its stack
// frame.
//
//go:noinline
func (q *queue) callBack() {
	finished := false
	defer func() {
		if !finished { // a callback called runtime.Goexit
			go q.callBack()
		}
	}()

	box := &q.running
	if box.calls == nil {
		box.calls = q.p.env.Problems.Calls(problem.Subject{Worker: callbackName, Topic: q.topic}, callbackLimit)
	}

	for {
		for box.next < len(box.endings) {
			e := box.endings[box.next]
			box.endings[box.next] = completion{}
			box.next++
			q.callBackOne(e)
		}

		q.mu.Lock()
		if len(q.mu.callbacks) == 0 {
			q.mu.callingBack = false
			q.p.trackCallbacks(q, false)
			q.mu.Unlock()
			finished = true
			return
		}

		spare := box.endings[:0]
		if cap(spare) > maxSpare {
			spare = nil
		}
		box.endings = q.mu.callbacks
		box.next = 0
		q.mu.callbacks = spare
		q.mu.Unlock()
	}
}

func (q *queue) callBackOne(e completion) {
	if e.call.mark != nil {
		e.call.mark()
		return
	}
	done := e.call.done
	q.p.backlog.release(q.p.backlogCharge(e.call.size))
	e.call.free()
	err := q.unlessReplaced(e.err)

	q.running.calls.Begin()
	defer q.running.calls.End()
	q.p.runCallback(done, q.topic, q.position(e.base, 0), err)
}

// mark calls passed once all calls now in the queue have received their results.
func (q *queue) mark(passed func()) {
	c := &call{queue: q, since: time.Now(), async: true, mark: passed}
	q.mu.Lock()
	q.queueLocked(c)
	q.unlock(q.passLocked(nil))
}

// isMark reports whether c is a marker for Flush rather than a call with records.
func (c *call) isMark() bool { return c.mark != nil }

// passLocked removes the markers of Flush from the front of the queue. They complete after the last
// pending batch, or at once if there is none.
func (q *queue) passLocked(out []completion) []completion {
	for len(q.mu.calls) > 0 && q.mu.calls[0].isMark() {
		c := q.mu.calls[0]
		q.dequeueLocked(1)
		c.state = callEnded
		if n := len(q.mu.batches); n > 0 {
			q.mu.batches[n-1].after = append(q.mu.batches[n-1].after, completion{call: c})
		} else {
			out = append(out, completion{call: c})
		}
	}
	return out
}

const (
	// backlogCalls is the number of small asynchronous calls from which a backlog no longer fills
	// batches, and only costs cache misses and garbage collection: each call takes about 400 bytes.
	backlogCalls = 32 << 10
	// maxLeastCharge lets a buffer above 64 MiB hold proportionally more calls.
	maxLeastCharge = 2 << 10
)

// backlogCharge returns the bytes that an asynchronous call of some size counts for in the backlog.
// Callers that asked to fail instead of waiting get the whole buffer.
func (p *Producer) backlogCharge(size int) int {
	if p.cfg.FailWhenFull {
		return size
	}
	return max(size, min(p.cfg.MaxBufferedBytes/backlogCalls, maxLeastCharge))
}

// reserveCallback charges an asynchronous call to the backlog until its callback
// starts, so that slow callbacks slow the caller down. A call made by a callback
// may exceed the limit, because it would otherwise wait for itself.
func (p *Producer) reserveCallback(ctx context.Context, size int) error {
	switch {
	case p.backlog.tryAcquire(size):
	case inCallback():
		p.backlog.overdraw(size)
	default:
		return p.backlog.acquire(ctx, p.lifetime, size)
	}
	return nil
}

// inCallback reports whether the caller runs on a callback goroutine of any
// producer. Callbacks receive no context that could carry this, so it inspects
// the stack. Use it only before blocking.
func inCallback() bool {
	entry := reflect.ValueOf((*queue).callBack).Pointer()
	var pcs [32]uintptr
	for skip := 2; ; skip += len(pcs) {
		n := runtime.Callers(skip, pcs[:])
		for _, pc := range pcs[:n] {
			if f := runtime.FuncForPC(pc - 1); f != nil && f.Entry() == entry {
				return true
			}
		}
		if n < len(pcs) {
			return false
		}
	}
}
