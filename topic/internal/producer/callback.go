package producer

import (
	"context"
	"reflect"
	"runtime"
	"runtime/debug"

	"go.uber.org/zap"

	"github.com/stelelog/stele/topic/record"
)

// refuse ends a call that was not queued.
func (p *Producer) refuse(c *call, at record.Position, err error) {
	done := c.done
	c.free()
	p.tell(done, at, err)
}

// tell calls a function of the host: what it does must not end the goroutine.
func (p *Producer) tell(done func(record.Position, error), at record.Position, err error) {
	if done == nil {
		return
	}
	defer func() {
		if r := recover(); r != nil {
			p.env.Logger.Error("a callback of ProduceAsync panicked", zap.Any("panic", r), zap.ByteString("stack", debug.Stack()))
		}
	}()
	done(at, err)
}

// maxSpare is how many endings of callbacks a lane has room for while it has
// none.
const maxSpare = 1024

// outbox is what the goroutine that calls back has taken over. It is that
// goroutine's, and its successor's.
type outbox struct {
	endings []ending
	next    int
}

// callBack calls the callbacks of the calls that have ended, until there are no
// more. inCallback looks for its stack frame.
//
//go:noinline
func (l *queue) callBack() {
	finished := false
	defer func() {
		if !finished { // a callback called runtime.Goexit
			go l.callBack()
		}
	}()
	box := &l.outbox
	for {
		for box.next < len(box.endings) {
			e := box.endings[box.next]
			box.endings[box.next] = ending{}
			box.next++
			l.callBackOne(e)
		}
		l.mu.Lock()
		if len(l.mu.untold) == 0 {
			l.mu.telling = false
			l.p.tells(l, false)
			l.mu.Unlock()
			finished = true
			return
		}
		spare := box.endings[:0]
		if cap(spare) > maxSpare {
			spare = nil
		}
		box.endings, box.next, l.mu.untold = l.mu.untold, 0, spare
		l.mu.Unlock()
	}
}

func (l *queue) callBackOne(e ending) {
	if e.call.mark != nil {
		e.call.mark()
		return
	}
	done := e.call.done
	l.p.backlog.give(e.call.size)
	e.call.free()
	l.p.tell(done, l.position(e.base, 0), e.err)
}

// mark has passed called when all calls that the lane has now were told what
// became of them.
func (l *queue) mark(passed func()) {
	c := &call{lane: l, since: l.p.env.Clock.Now(), async: true, mark: passed}
	l.mu.Lock()
	l.queueLocked(c)
	l.unlock(l.passLocked(nil))
}

// isMark reports whether a call is not one, but waits for those before it.
func (c *call) isMark() bool { return c.mark != nil }

// passLocked takes marks from the front of the queue: they wait for flight, if
// that is not empty.
func (l *queue) passLocked(out []ending) []ending {
	for len(l.mu.queue) > 0 && l.mu.queue[0].isMark() {
		c := l.mu.queue[0]
		l.dequeueLocked(1)
		c.state = callEnded
		if n := len(l.mu.flight); n > 0 {
			l.mu.flight[n-1].after = append(l.mu.flight[n-1].after, ending{call: c})
		} else {
			out = append(out, ending{call: c})
		}
	}
	return out
}

// reserveCallback charges an asynchronous call to the backlog until its callback
// starts, so that slow callbacks slow the caller down. A call made by a callback
// may exceed the limit, because it would otherwise wait for itself.
func (p *Producer) reserveCallback(ctx context.Context, size int) error {
	switch {
	case p.backlog.tryTake(size):
	case inCallback():
		p.backlog.overdraw(size)
	default:
		return p.backlog.take(ctx, p.life, size)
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
