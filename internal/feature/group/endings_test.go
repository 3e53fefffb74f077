package group_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/service"
)

type brokenError struct{}

func (brokenError) Error() string { panic("no text") }

func succeed(context.Context, stele.ConsumerRecord, int) error { return nil }

func header(r stele.Record, key string) string {
	if i := slices.IndexFunc(r.Headers, func(h stele.Header) bool { return h.Key == key }); i >= 0 {
		return string(r.Headers[i].Value)
	}
	return ""
}

func TestEveryEndingOfAHandlerLeadsToADeadLetter(t *testing.T) {
	longtest.SkipSlow(t)
	const timeout = "the handler exceeded ProcessTimeout of 1s"
	for name, c := range map[string]struct {
		end             func(ctx context.Context, call int) error
		calls, attempts int
		cause           string
	}{
		"panic":        {func(context.Context, int) error { panic("boom") }, 5, 5, "handler panicked: boom"},
		"Goexit":       {func(context.Context, int) error { runtime.Goexit(); return nil }, 5, 5, "the handler ended its goroutine"},
		"broken error": {func(context.Context, int) error { return brokenError{} }, 5, 5, ""},
		"canceled":     {func(context.Context, int) error { return context.Canceled }, 5, 5, "context canceled"},
		"timeout":      {func(ctx context.Context, _ int) error { <-ctx.Done(); return ctx.Err() }, 5, 5, timeout},
		"late":         {func(context.Context, int) error { time.Sleep(20 * time.Second); return nil }, 5, 5, timeout},
		"hang":         {func(context.Context, int) error { time.Sleep(time.Minute); return nil }, 1, 1, timeout + ", and has not returned after 31s"},
		"snooze": {func(_ context.Context, call int) error {
			if call <= 7 {
				return queue.Snooze(time.Second)
			}
			return queue.RetryAfter(time.Millisecond, errTransient)
		}, 12, 5, errTransient.Error()},
	} {
		for _, concurrency := range []int{1, 3} {
			t.Run(fmt.Sprint(name, concurrency), func(t *testing.T) {
				run(t, 1, 1, func(t *testing.T, f *fixture) {
					f.createTopic("failed", stele.TopicConfig{})
					f.write(3, 0)
					var active atomic.Int32
					cfg := stele.ConsumerConfig{DeadLetter: "failed", ProcessTimeout: time.Second, Concurrency: concurrency}
					consumer := f.start(cfg, func(ctx context.Context, r stele.ConsumerRecord, call int) error {
						assert.LessOrEqual(t, int(active.Add(1)), concurrency)
						defer active.Add(-1)
						if r.Offset == 1 {
							return c.end(ctx, call)
						}
						return nil
					})
					f.awaitLag(0)
					require.ErrorIs(t, consumer.stop(), context.Canceled)
					require.Equal(t, slices.Concat([]string{"0/0"}, slices.Repeat([]string{"0/1"}, c.calls), []string{"0/2"}), consumer.seen())
					letters := f.Read("failed")
					require.Len(t, letters, 1)
					require.Equal(t, []string{fmt.Sprint(c.attempts), c.cause}, []string{header(letters[0].Record, "stele-attempts"), header(letters[0].Record, "stele-error")})
				})
			})
		}
	}
}

func TestHangingRecordsStopOnlyOneMember(t *testing.T) {
	for _, concurrency := range []int{1, 2} {
		run(t, 1, 1, func(t *testing.T, f *fixture) {
			f.createTopic("failed", stele.TopicConfig{})
			f.write(4, 0)
			stuck, release := context.WithCancel(f.ctx)
			defer release()
			cfg := stele.ConsumerConfig{DeadLetter: "failed", ProcessTimeout: time.Second, Concurrency: concurrency}
			first := f.start(cfg, func(context.Context, stele.ConsumerRecord, int) error { <-stuck.Done(); return nil })
			f.await("a call", func() bool { return len(first.seen()) > 0 })
			second := f.start(cfg, succeed)
			f.awaitLag(0)
			require.Equal(t, []string{"0/0", "0/1", "0/2", "0/3"}, append(first.seen(), second.seen()...))
			require.Len(t, f.Read("failed"), concurrency)
			require.Len(t, f.describe().Members, 1)
			release()
			f.await("it rejoins", func() bool { return len(f.describe().Members) == 2 })
		})
	}
}

func TestAMissingDeadLetterTopicStopsOnlyItsPartition(t *testing.T) {
	run(t, 1, 2, func(t *testing.T, f *fixture) {
		f.createTopic("failed", stele.TopicConfig{})
		cfg := stele.ConsumerConfig{DeadLetter: "failed", MaxAttempts: 2}
		handle := func(_ context.Context, r stele.ConsumerRecord, _ int) error {
			if r.Partition == 0 && r.Offset < 2 {
				return errTransient
			}
			return nil
		}
		c := f.start(cfg, handle)
		f.write(1, 0)
		f.awaitLag(0)
		require.NoError(t, f.node().DeleteTopic(f.ctx, "failed"))
		f.write(2, 0)
		time.Sleep(time.Minute)
		f.write(1, 1)
		f.awaitLag(2)
		require.Equal(t, []string{"0/0", "0/0", "0/1", "0/1", "1/0"}, c.seen())

		f.createTopic("failed", stele.TopicConfig{})
		f.awaitLag(0)
		require.Equal(t, "1", header(f.Read("failed")[0].Record, "stele-offset"))

		require.ErrorIs(t, c.stop(), context.Canceled)
		require.NoError(t, f.node().DeleteTopic(f.ctx, "failed"))
		f.start(cfg, handle) // as after a restart
		f.write(1, 1)
		f.awaitLag(0)
	})
}

// While a service drains, it holds further calls for longer than ProcessTimeout.
func TestAStopExhaustsNoRecord(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.createTopic("failed", stele.TopicConfig{})
		f.Write("orders", 0, feature.Keyed("a")...)
		called := make(chan struct{})
		s, err := service.Start(f.ctx, f.node(), service.Config{}, func(_ context.Context, s *service.Service) error {
			cfg := stele.ConsumerConfig{Group: "g", Topics: []string{"orders"}, DeadLetter: "failed", MaxAttempts: 1, ProcessTimeout: time.Second, Concurrency: 2}
			s.Consume(cfg, func(context.Context, stele.ConsumerRecord) error {
				close(called)
				time.Sleep(8 * time.Second)
				return nil
			})
			return nil
		})
		require.NoError(t, err)
		<-called
		stopped := make(chan error)
		go func() { stopped <- s.Stop(f.ctx) }()
		time.Sleep(time.Second)
		f.Write("orders", 0, feature.Keyed("b")...)
		require.NoError(t, <-stopped)
		require.NotContains(t, f.Text("failed"), "b")
	})
}

func TestAGroupSkipsAQueuesRedrivenLetters(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		for _, name := range []string{"failed", "out"} {
			f.createTopic(name, stele.TopicConfig{})
		}
		q, err := f.node().CreateQueue(f.ctx, "orders", "q", stele.QueueConfig{DeadLetter: "failed"})
		require.NoError(t, err)
		for _, words := range []string{"a b", "c"} {
			f.Write("orders", 0, feature.Words(words)...)
			jobs, err := q.Receive(f.ctx, 10)
			require.NoError(t, err)
			require.NoError(t, q.Reject(f.ctx, jobs...))
			f.await("the letters", func() bool { n, _ := q.CountLetters(f.ctx); return n == len(jobs) })
			f.OK(q.Redrive(f.ctx))
		}
		require.Equal(t, "a b a b c a b c", f.RawText("orders"))
		for _, concurrency := range []int{1, 2} {
			c := f.start(stele.ConsumerConfig{Concurrency: concurrency}, succeed)
			f.awaitLag(0)
			require.ErrorIs(t, c.stop(), context.Canceled)
			require.ElementsMatch(t, []string{"0/0", "0/1", "0/4"}, c.seen())
			require.NoError(t, f.node().DeleteGroup(f.ctx, "g"))
		}

		c := f.join(stele.ConsumerConfig{})
		f.poll(c, 3)
		require.NoError(t, c.Commit(f.ctx))
		f.requireOffsets(8)
		require.NoError(t, c.Close(f.ctx))
		require.NoError(t, f.node().ResetGroup(f.ctx, "g", "orders", stele.FromStart()))

		ctx, cancel := context.WithCancel(f.ctx)
		ended := make(chan error)
		go func() {
			ended <- f.node().Transform(ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"orders"}},
				func(ctx context.Context, tx *stele.Tx, r stele.ConsumerRecord) error {
					return tx.Produce(ctx, "out", r.Record)
				})
		}()
		f.awaitLag(0)
		f.await("the output", func() bool { return f.Text("out") == "a b c" })
		cancel()
		require.ErrorIs(t, <-ended, context.Canceled)
	})
}

// The second group gets a letter whatever has happened to its record in a queue, and no other group gets it again.
func TestAGroupsOwnDeadLettersAreProcessedAgain(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.createTopic("failed", stele.TopicConfig{})
		q := f.QueueWithLetters("orders")
		f.Write("orders", 0, feature.Words("a")...)
		f.Redrive(q, 1)

		failing := f.start(stele.ConsumerConfig{DeadLetter: "failed", MaxAttempts: 1}, func(context.Context, stele.ConsumerRecord, int) error {
			return errors.New("out of tea")
		})
		f.awaitLag(0)
		require.ErrorIs(t, failing.stop(), context.Canceled)
		require.Equal(t, "a", f.Text("failed"))

		again := f.join(stele.ConsumerConfig{Group: "again", Topics: []string{"failed"}})
		require.Equal(t, "a", string(f.poll(again, 1)[0].Value))
		f.pollNothing(again)

		other := f.join(stele.ConsumerConfig{Group: "other"})
		f.poll(other, 1)
		f.pollNothing(other)
	})
}
