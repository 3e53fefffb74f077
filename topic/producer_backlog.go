package topic

import (
	"context"
	"reflect"
	"runtime"
)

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
	entry := reflect.ValueOf((*lane).callBack).Pointer()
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
