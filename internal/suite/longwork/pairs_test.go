//go:build integration

package longwork

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

func TestMain(m *testing.M) { testmain.Virtual(m) }

// allowance is how many undisturbed lengths a pair may take.
const allowance = 3

// An operation is a kind of long work.
type operation struct {
	name string
	setup
	// prepare brings a new cluster to the moment at which the work begins.
	prepare func(*cluster) work
}

// A work is one instance of an operation.
type work struct {
	// run returns when the work is done. It has its own goroutine, and can be called again after an error.
	run func(context.Context) error
	// check fails the test unless the result is correct.
	check func()
	// write makes the nth steady write to the subject of the work. It is nil if that is the topic of the orders.
	write func(n int)
}

var operations = slices.Concat(backups, copies, upkeep, machines, calls)

// A pair names an operation and an event.
type pair struct{ operation, event string }

// quickPairs run outside the long suite too.
var quickPairs = []pair{
	{"backup", "deletions"},
	{"restore", "restarts"},
	{"catch-up", "restarts"},
	{"move", "transfers"},
	{"compaction", "writes"},
}

func TestPairs(t *testing.T) {
	for _, op := range operations {
		t.Run(op.name, func(t *testing.T) {
			if !slices.ContainsFunc(quickPairs, func(p pair) bool { return p.operation == op.name }) {
				longtest.Skip(t)
			}

			length := op.measure(t)
			for _, e := range events {
				t.Run(e.name, func(t *testing.T) {
					if !slices.Contains(quickPairs, pair{op.name, e.name}) {
						longtest.Skip(t)
					}
					virtual.Test(t, func(t *testing.T) { op.cross(t, e, length) })
				})
			}
		})
	}
}

// measure returns the undisturbed length.
func (op operation) measure(t *testing.T) (length time.Duration) {
	virtual.Test(t, func(t *testing.T) {
		c := start(t, op.setup)
		w := op.prepare(c)

		a := c.begin(w)
		a.wait(5 * op.length)
		require.NoError(t, a.result(), "without any event")
		w.check()

		length = a.took
		t.Logf("undisturbed, it takes %v", length.Round(time.Second))
		require.Greater(t, length, op.length/2, "the operation is not slowed down")
	})
	return length
}

// cross runs the operation while an event recurs.
func (op operation) cross(t *testing.T, e event, length time.Duration) {
	c := start(t, op.setup)
	w := op.prepare(c)

	a := c.begin(w)
	times := c.repeat(e, a, length)
	err := a.result()
	if err == nil && a.took > allowance*length {
		err = errUnfinished
	}

	if err == nil {
		t.Logf("it takes %.1f times as long, with %d events", float64(a.took)/float64(length), times)
		require.GreaterOrEqual(t, times, 3, "the event has not recurred")
		w.check()
		return
	}

	t.Logf("after %d events: %v; the problems are %v", times, err, c.problems())
	require.True(t, isException(pair{op.name, e.name}), "the operation does not finish, and the manual does not say so")

	// The manual's advice is to pause the event, and to repeat a call that has failed.
	if a.ended() && a.err != nil {
		a = c.begin(w)
	}
	a.wait(allowance * length)
	require.NoError(t, a.result(), "after the event has stopped")
	w.check()
}

// repeat makes an event recur until the attempt ends or has used up its allowance. It returns the number of times.
func (c *cluster) repeat(e event, a *attempt, length time.Duration) (times int) {
	period := length / time.Duration(e.perLength(c))

	for ; ; times++ {
		// The first time comes early, but the work has then begun.
		next := period/2 + time.Duration(times)*period
		a.wait(time.Until(a.began.Add(next)))
		if a.ended() || time.Since(a.began) > allowance*length {
			return times
		}

		e.happen(c, a.work, times)
	}
}

var errUnfinished = errors.New("the operation has not finished in time")

// An attempt is one call of work.run.
type attempt struct {
	work
	began time.Time

	done chan struct{} // closed once the rest is set
	took time.Duration
	err  error
}

func (c *cluster) begin(w work) *attempt {
	a := &attempt{
		work:  w,
		began: time.Now(),
		done:  make(chan struct{}),
	}

	c.running.Go(func() {
		defer close(a.done)
		a.err = w.run(c.ctx)
		a.took = time.Since(a.began)
	})
	return a
}

func (a *attempt) wait(limit time.Duration) {
	select {
	case <-a.done:
	case <-time.After(limit):
	}
}

func (a *attempt) ended() bool {
	select {
	case <-a.done:
		return true
	default:
		return false
	}
}

func (a *attempt) result() error {
	if !a.ended() {
		return errUnfinished
	}
	return a.err
}
