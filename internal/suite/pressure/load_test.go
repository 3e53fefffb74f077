//go:build integration

package pressure

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele"
)

// deadline is the time that each independent caller allows.
const deadline = 2 * time.Second

// A fate is how a call ended.
type fate uint8

const (
	pending  fate = iota
	success       // it must have had an effect
	shed          // it must have had none
	rejected      // likewise, for another reason than overload
	unknown
	fates
)

func fateOf(err error) fate {
	switch {
	case err == nil:
		return success
	case stele.OutcomeOf(err) == stele.OutcomeUnknown:
		return unknown
	case stele.OutcomeOf(err) == stele.OutcomeRetry && errors.Is(err, stele.ErrOverloaded) && strings.Contains(err.Error(), "overloaded"):
		return shed
	}
	return rejected
}

// A load calls a writer, and remembers the fate of each call.
type load struct {
	*cluster
	writer
	calls sync.WaitGroup

	mu     sync.Mutex
	byID   []fate
	counts [fates]int
	last   [fates]error
}

func (l *load) call(ctx context.Context) fate {
	l.mu.Lock()
	id := len(l.byID)
	l.byID = append(l.byID, pending)
	l.mu.Unlock()

	err := l.write(ctx, id)
	f := fateOf(err)

	l.mu.Lock()
	defer l.mu.Unlock()
	l.byID[id] = f
	l.counts[f]++
	l.last[f] = err
	return f
}

// takeCounts returns the calls that have ended since it was last called, by fate.
func (l *load) takeCounts() [fates]int {
	l.mu.Lock()
	defer l.mu.Unlock()
	counts := l.counts
	l.counts = [fates]int{}
	return counts
}

// capacity returns the calls per second of callers that have no deadline and wait for each result.
func (l *load) capacity(callers, seconds int) int {
	const warmUp = 2 * time.Second
	running := l.Within(warmUp + time.Duration(seconds)*time.Second)
	for range callers {
		l.calls.Go(func() {
			for running.Err() == nil {
				l.call(l.Context())
			}
		})
	}

	time.Sleep(warmUp)
	l.takeCounts()
	<-running.Done()
	counts := l.takeCounts()
	l.calls.Wait()
	return counts[success] / seconds
}

// offer starts calls at a fixed rate per second, whatever becomes of them. It returns the calls that ended meanwhile.
func (l *load) offer(rate, seconds int) [fates]int {
	const stepsPerSecond = 50
	l.takeCounts()

	started := 0
	for step := 1; step <= seconds*stepsPerSecond; step++ {
		for ; started < rate*step/stepsPerSecond; started++ {
			l.begin(deadline)
		}
		time.Sleep(time.Second / stepsPerSecond)
	}
	return l.takeCounts()
}

// begin starts one call.
func (l *load) begin(timeout time.Duration) {
	l.calls.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		l.call(ctx)
	})
}

// requireTrueOutcomes compares the fate of each call with its effect.
func (l *load) requireTrueOutcomes() {
	l.calls.Wait()
	time.Sleep(5 * time.Second) // for the delivery of transactions and accepted records

	effects := make([]int, len(l.byID))
	for _, id := range l.stored() {
		effects[id]++
	}

	for id, f := range l.byID {
		allowed := (effects[id] == 0 && f != success) || (effects[id] == 1 && (f == success || f == unknown))
		if !allowed {
			l.Fatalf("call %d had %d effects, and a result like %v", id, effects[id], l.last[f])
		}
	}
}
