package queue_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/queue"
)

// workOn runs workers on a node until the result is called.
func (f *fixture) workOn(node *stele.Node, workers int, handle func(context.Context, stele.QueueMessage) error) (stop func()) {
	there := *f
	there.use(node)
	return there.work(workers, handle)
}

// In a rolling deploy, the leader's node and a client have a build that cannot decode the jobs.
func TestARetryGoesToAWaitingNodeWhereItHasNotFailed(t *testing.T) {
	oldBuild := func(context.Context, stele.QueueMessage) error { return errors.New("unknown field") }
	newBuild := func(context.Context, stele.QueueMessage) error { return nil }

	feature.Run(t, 1, func(c *feature.Fixture) {
		f := newFixture(c, c.Node(0), stele.TopicConfig{}, stele.QueueConfig{DeadLetter: "dead", MaxAttempts: 3})
		defer f.workOn(c.Node(0), 16, oldBuild)()
		defer f.workOn(c.Connect(), 16, oldBuild)()
		defer f.workOn(c.Connect(), 16, newBuild)()

		for i := range 50 {
			f.produce(0, numbered(i, 1)...)
			time.Sleep(20 * time.Millisecond)
		}

		f.drained()
		require.Equal(f, stele.QueueStatus{Acked: 50}, f.counts())
	})
}

func TestARetryDoesNotWaitForAnotherNode(t *testing.T) {
	const delay = time.Millisecond

	for name, tc := range map[string]struct {
		other func(*fixture, *feature.Fixture) (stop func())
		limit time.Duration // of all 20 attempts
	}{
		"there is none": {func(*fixture, *feature.Fixture) func() { return func() {} }, 100 * time.Millisecond},

		"its worker is busy": {func(f *fixture, c *feature.Fixture) func() {
			done := make(chan struct{})
			stop := f.workOn(c.Connect(), 1, func(context.Context, stele.QueueMessage) error { <-done; return nil })
			f.produce(0, feature.Words("long")...)
			time.Sleep(time.Second)
			return func() { close(done); stop() }
		}, 100 * time.Millisecond},

		// The leader cannot know that, and gives the node one chance to ask for the job.
		"its worker has just left": {func(f *fixture, c *feature.Fixture) func() {
			stop := f.workOn(c.Connect(), 1, func(context.Context, stele.QueueMessage) error { return nil })
			time.Sleep(time.Second)
			stop()
			return func() {}
		}, 400 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			feature.Run(t, 1, func(c *feature.Fixture) {
				f := newFixture(c, c.Node(0), stele.TopicConfig{}, stele.QueueConfig{RetryDelay: delay, MaxRetryDelay: delay})
				defer tc.other(f, c)()

				succeeded := make(chan time.Time, 1)
				defer f.work(1, func(_ context.Context, m stele.QueueMessage) error {
					if m.Attempt < 20 {
						return errors.New("not yet")
					}
					succeeded <- time.Now()
					return nil
				})()

				f.produce(0, numbered(0, 1)...)
				produced := time.Now()
				f.Until("the job succeeds", func() bool { return len(succeeded) > 0 })
				require.Less(f, (<-succeeded).Sub(produced), tc.limit)
			})
		})
	}
}

func TestAJobThatHasFailedOnEveryNodeIsStillRetried(t *testing.T) {
	feature.Run(t, 1, func(c *feature.Fixture) {
		cfg := stele.QueueConfig{DeadLetter: "dead", MaxAttempts: 6, RetryDelay: time.Millisecond}
		f := newFixture(c, c.Node(0), stele.TopicConfig{}, cfg)
		for _, node := range []*stele.Node{c.Node(0), c.Connect()} {
			defer f.workOn(node, 2, func(context.Context, stele.QueueMessage) error { return errors.New("broken") })()
		}

		f.produce(0, numbered(0, 1)...)
		time.Sleep(200 * time.Millisecond)
		require.Equal(f, stele.QueueStatus{DeadLettered: 1}, f.counts())
	})
}

// A node keeps its ID when it restarts with the new build.
func TestARetryReturnsToTheNodeWhereItFailedLongestAgo(t *testing.T) {
	feature.Run(t, 1, func(c *feature.Fixture) {
		cfg := stele.QueueConfig{DeadLetter: "dead", MaxAttempts: 6, RetryDelay: time.Second, MaxRetryDelay: time.Second}
		f := newFixture(c, c.Node(0), stele.TopicConfig{}, cfg)

		oldBuild := func(context.Context, stele.QueueMessage) error { return errors.New("unknown field") }
		defer f.workOn(c.Node(0), 16, oldBuild)()
		defer f.workOn(c.Connect(), 16, oldBuild)()
		defer f.workOn(c.Connect(), 16, func(ctx context.Context, m stele.QueueMessage) error {
			if m.Attempt <= 3 { // each node gets one of these
				return oldBuild(ctx, m)
			}
			return nil
		})()

		time.Sleep(time.Second)
		f.produce(0, numbered(0, 10)...)
		f.drained()
		require.Equal(f, stele.QueueStatus{Acked: 10}, f.counts())
	})
}

func TestARetryDoesNotWaitForTheNodeWhereItFailedLongestAgo(t *testing.T) {
	feature.Run(t, 1, func(c *feature.Fixture) {
		f := newFixture(c, c.Node(0), stele.TopicConfig{}, stele.QueueConfig{RetryDelay: time.Second, MaxRetryDelay: time.Second})
		stop := f.workOn(c.Connect(), 1, func(context.Context, stele.QueueMessage) error { return errors.New("broken") })
		f.produce(0, numbered(0, 1)...)
		time.Sleep(100 * time.Millisecond)
		stop()

		began := make(chan time.Time, 5)
		defer f.work(1, func(_ context.Context, m stele.QueueMessage) error {
			began <- time.Now()
			if m.Attempt < 6 {
				return queue.RetryAfter(time.Second, errors.New("broken")) // the usual delay has jitter
			}
			return nil
		})()

		f.Until("the job has run five times here", func() bool { return len(began) == 5 })

		// The leader cannot know that the worker has left, and gives its node one chance to ask for the job.
		at := []time.Time{<-began, <-began, <-began, <-began, <-began}
		require.Less(f, at[1].Sub(at[0]), time.Second+400*time.Millisecond)
		require.Less(f, at[4].Sub(at[1]), 3*time.Second+100*time.Millisecond)
	})
}
