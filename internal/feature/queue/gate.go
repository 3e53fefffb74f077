package queue

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/internal/since"
)

// A program may declare order or limits before its cluster can store them. Its workers would then run jobs out of order or
// above a limit, so they wait. A member applies the settings as it does all declared ones. A client otherwise changes
// no setting, but it adds those of these that a queue lacks, because there may be no member that declares the queue.

var errNotApplied = errors.New("this node has yet to apply them")

// A gate keeps a node from taking the jobs of a queue.
type gate struct {
	opened chan struct{}
	open   func() // may be called repeatedly
}

// withMissing adds to the current configuration those declared settings of since.FlowControl that it lacks.
func withMissing(current, declared Config) Config {
	if declared.DeadLetterCanceled && current.DeadLetter != "" {
		current.DeadLetterCanceled = true
	}
	current.TenantHeader = cmp.Or(current.TenantHeader, declared.TenantHeader)
	current.PriorityHeader = cmp.Or(current.PriorityHeader, declared.PriorityHeader)
	current.OrderByKey = current.OrderByKey || declared.OrderByKey
	current.Concurrency = cmp.Or(current.Concurrency, declared.Concurrency)
	current.TenantConcurrency = cmp.Or(current.TenantConcurrency, declared.TenantConcurrency)
	current.Rate = cmp.Or(current.Rate, declared.Rate)
	current.TenantRate = cmp.Or(current.TenantRate, declared.TenantRate)
	return current
}

// AwaitSettings follows the declaration of a queue. If the queue lacks the declared settings that need since.FlowControl,
// this node takes no job until it has them, or release is called. It returns an error if they are invalid.
func (q *Queue) AwaitSettings(ctx context.Context, declared Config) (release func(), err error) {
	defer q.annotate(&err, "declare")
	if err := checkFlow(declared); err != nil {
		return nil, err
	}
	if n := q.service.knownPartitions(q.home); n > 1 && flowOf(declared) != (queuestate.Flow{}) {
		return nil, errPartitions(n)
	}

	g := &gate{opened: make(chan struct{})}
	g.open = sync.OnceFunc(func() { close(g.opened) })

	var why error
	if declared != BeforeFlow(declared) {
		why = q.whyMissing(ctx, declared)
	}
	if why == nil || !q.service.host.Go(func() { q.keepGate(g, declared, why) }) {
		g.open()
	}

	if earlier := q.gate.Swap(g); earlier != nil {
		earlier.open()
	}
	return g.open, nil
}

// whyMissing returns why the workers must wait for declared settings, or nil. On a client, it tries to add them.
func (q *Queue) whyMissing(ctx context.Context, declared Config) error {
	env := &q.service.env
	ctx, cancel := clock.CancelAfter(ctx, env.CallTimeout)
	defer cancel()

	// The version comes first, because it decides whether the response has these settings.
	tooOld := env.Meta.Require(since.FlowControl)
	current, err := q.PeekConfig(ctx)
	wanted := withMissing(current, declared)

	switch n := q.service.knownPartitions(q.home); {
	case refused(err), err == nil && wanted == current: // the workers get such an error themselves
		return nil
	case n > 1 && flowOf(declared) != (queuestate.Flow{}):
		return errPartitions(n)
	case tooOld != nil, err != nil:
		return cmp.Or(tooOld, err)
	case !env.Meta.IsClient():
		return errNotApplied
	}
	return q.SwapConfig(current, wanted, func(context.Context) error { return nil })(ctx)
}

// keepGate lists a closed gate as a problem, and opens it once the settings apply.
func (q *Queue) keepGate(g *gate, declared Config, why error) {
	env := &q.service.env
	awaited := env.Problems.Track(problem.QueueSettingsAwaited)
	defer awaited.End()

	for ; why != nil; why = q.whyMissing(env.Life, declared) {
		awaited.Fail(problem.Subject{Topic: q.topic, Queue: q.settings.Name}, why)
		if clock.Sleep(env.Life, time.Second, g.opened) != nil || notify.Closed(g.opened) {
			return
		}
	}
	g.open()
}

// closedGate returns a channel that is closed once the node may take jobs, or nil if it may now.
func (q *Queue) closedGate() <-chan struct{} {
	if g := q.gate.Load(); g != nil && !notify.Closed(g.opened) {
		return g.opened
	}
	return nil
}
