package group_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/group"
	"github.com/stelelog/stele/topic/queue"
)

var errTransient = errors.New("the database is down")

// A running is a consumer in Run. It notes each call of the handler as partition/offset.
type running struct {
	*stele.Consumer
	stop func() error

	mu    sync.Mutex
	calls []string
	times []time.Time
}

// start runs a consumer whose handler is told how often it has been called for the record.
func (f *fixture) start(cfg stele.ConsumerConfig, handle func(ctx context.Context, r stele.ConsumerRecord, attempt int) error) *running {
	ctx, cancel := context.WithCancel(f.ctx)
	c, ended, attempts := &running{Consumer: f.join(cfg)}, make(chan error, 1), map[string]int{}
	go func() {
		ended <- c.Run(ctx, func(ctx context.Context, r stele.ConsumerRecord) error {
			at := fmt.Sprintf("%d/%d", r.Partition, r.Offset)
			c.mu.Lock()
			c.calls, c.times = append(c.calls, at), append(c.times, time.Now())
			attempts[at]++
			attempt := attempts[at]
			c.mu.Unlock()
			return handle(ctx, r, attempt)
		})
	}()
	c.stop = sync.OnceValue(func() error {
		cancel()
		err := <-ended
		require.NoError(f.t, c.Close(f.ctx))
		return err
	})
	f.t.Cleanup(func() { _ = c.stop() })
	return c
}

func (c *running) seen() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append([]string{}, c.calls...)
}

func (f *fixture) awaitLag(lag int64) {
	f.t.Helper()
	f.await(fmt.Sprint("a lag of ", lag), func() bool { return f.describe().Lag == lag })
}

func TestATransientErrorIsRetriedInPlace(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.Write("orders", 0, feature.Keyed("a b c")...)
		c := f.start(stele.ConsumerConfig{RetryDelay: time.Second, MaxRetryDelay: 3 * time.Second}, func(_ context.Context, r stele.ConsumerRecord, attempt int) error {
			switch {
			case r.Offset != 1 || attempt > 4:
				return nil
			case attempt == 2:
				panic("also retried")
			}
			return errTransient
		})
		f.awaitLag(0)
		require.ErrorIs(t, c.stop(), context.Canceled)
		require.Equal(t, []string{"0/0", "0/1", "0/1", "0/1", "0/1", "0/1", "0/2"}, c.seen())
		for i, delay := range []time.Duration{time.Second, 2 * time.Second, 3 * time.Second, 3 * time.Second} {
			require.WithinRange(t, c.times[i+2], c.times[i+1].Add(delay*3/4), c.times[i+1].Add(delay))
		}
	})
}

func TestARetryHoldsUpOnlyItsPartition(t *testing.T) {
	run(t, 1, 2, func(t *testing.T, f *fixture) {
		f.write(3, 0, 1)
		cfg := stele.ConsumerConfig{RetryDelay: time.Hour}
		c := f.start(cfg, func(_ context.Context, r stele.ConsumerRecord, _ int) error {
			if r.Offset == 1 && r.Partition == 0 || r.Offset == 3 {
				return errTransient
			}
			return nil
		})
		f.awaitLag(2)
		f.requireOffsets(1, 3)
		require.NotContains(t, c.seen(), "0/2")

		f.write(1, 1)
		f.await("both partitions wait", func() bool { return len(c.seen()) == 6 })
		began := time.Now()
		other := f.start(cfg, func(context.Context, stele.ConsumerRecord, int) error { return nil })
		f.await("one moves", func() bool { return len(other.seen()) > 0 })
		require.ErrorIs(t, c.stop(), context.Canceled)
		f.awaitLag(0)
		require.Less(t, time.Since(began), 2*time.Second, "neither the rebalance nor the stop waits for the delay")
		require.ElementsMatch(t, []string{"0/1", "0/2", "1/3"}, other.seen())
	})
}

func TestExhaustedRecordsAreDeadLettered(t *testing.T) {
	for _, concurrency := range []int{1, 3} {
		run(t, 1, 1, func(t *testing.T, f *fixture) {
			f.createTopic("failed", stele.TopicConfig{Partitions: 2})
			records := feature.Words("1 bad 3 4")
			for i, key := range "abbc" {
				records[i].Key = []byte{byte(key)}
			}
			records[1].Headers = []stele.Header{{Key: "own", Value: []byte("x")}, {Key: "stele-attempts", Value: []byte("99")}}
			f.Write("orders", 0, records...)
			c := f.start(stele.ConsumerConfig{DeadLetter: "failed", Concurrency: concurrency}, func(_ context.Context, r stele.ConsumerRecord, _ int) error {
				if string(r.Value) == "bad" {
					return errTransient
				}
				return nil
			})
			f.awaitLag(0)
			calls := c.seen()
			if concurrency == 1 {
				require.Equal(t, []string{"0/0", "0/1", "0/1", "0/1", "0/1", "0/1", "0/2", "0/3"}, calls)
			} else {
				require.Equal(t, []string{"0/1", "0/1", "0/1", "0/1", "0/2"}, calls[3:], "only the key waits")
			}
			letters := f.Read("failed")
			require.Len(t, letters, 1)
			var text string
			for _, h := range letters[0].Headers {
				text += fmt.Sprintf("%s=%s ", h.Key, h.Value)
			}
			require.Regexp(t, `^b bad own=x stele-first-offset=group/\w+/0/\w+/1/g stele-topic=orders stele-group=g stele-partition=0 stele-offset=1 `+
				"stele-attempts=5 stele-reason=exhausted stele-error=the database is down $", fmt.Sprintf("%s %s %s", letters[0].Key, letters[0].Value, text))
		})
	}
}

func TestAPermanentErrorIsNotRetried(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.createTopic("failed", stele.TopicConfig{})
		f.write(1, 0)
		c := f.start(stele.ConsumerConfig{DeadLetter: "failed"}, func(context.Context, stele.ConsumerRecord, int) error {
			return fmt.Errorf("charge: %w", queue.Permanent(errTransient))
		})
		f.awaitLag(0)
		require.Len(t, c.seen(), 1)
		require.Contains(t, f.Read("failed")[0].Headers, stele.Header{Key: "stele-reason", Value: []byte("rejected")})
	})
}

// Ending Run would stop the member's other partitions, and then those of each member that inherits the record.
func TestAPermanentErrorIsRetriedIfAttemptsAreUnlimited(t *testing.T) {
	run(t, 1, 2, func(t *testing.T, f *fixture) {
		f.write(1, 0)
		c := f.start(stele.ConsumerConfig{RetryDelay: time.Second}, func(_ context.Context, r stele.ConsumerRecord, _ int) error {
			if r.Partition == 0 {
				return queue.Permanent(errTransient)
			}
			return nil
		})
		f.await("a second attempt", func() bool { return len(c.seen()) > 1 })
		f.write(2, 1)
		f.awaitLag(1)
		require.Contains(t, c.seen(), "1/1")
		require.ErrorIs(t, c.stop(), context.Canceled)
	})
}

func TestAnOutageExhaustsFewRecordsAtATime(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.Write("orders", 0, feature.Words(feature.Count(0, 100))...)
		c := f.start(stele.ConsumerConfig{RetryDelay: time.Hour, Concurrency: 4}, func(context.Context, stele.ConsumerRecord, int) error { return errTransient })
		time.Sleep(time.Minute)
		require.GreaterOrEqual(t, len(c.seen()), 4)
		require.Less(t, len(c.seen()), 2*4, "those that wait, and those that were running")
	})
}

func TestWithoutADeadLetterTopicTheLastFailureEndsRun(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.write(3, 0)
		c, calls := f.join(stele.ConsumerConfig{MaxAttempts: 2}), 0
		defer c.Close(f.ctx)
		err := c.Run(f.ctx, func(_ context.Context, r stele.ConsumerRecord) error {
			calls++
			if r.Offset == 1 {
				return errTransient
			}
			return nil
		})
		require.ErrorIs(t, err, errTransient)
		requirePosition(t, err, 0, 1)
		require.Equal(t, 3, calls)
		f.requireOffsets(1)
	})
}

func TestRemovedRecordsHoldUpOnlyTheirPartition(t *testing.T) {
	run(t, 1, 2, func(t *testing.T, f *fixture) {
		f.write(1, 0)
		f.consume(1)
		f.write(2, 0)
		require.NoError(t, f.node().DeleteRecords(f.ctx, orders(0), 2))
		c := f.start(stele.ConsumerConfig{RetryDelay: time.Second}, func(context.Context, stele.ConsumerRecord, int) error { return nil })
		time.Sleep(90 * time.Second)
		f.write(1, 1)
		f.await("the other partition", func() bool { return len(c.seen()) > 0 })
		require.NoError(t, f.node().SeekGroup(f.ctx, "g", "orders", stele.FromStart(), 0))
		f.awaitLag(0)
		require.Equal(t, []string{"1/0", "0/2"}, c.seen())
	})
}

func TestBadRetrySettings(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.createTopic("table", stele.TopicConfig{Compact: true})
		for _, c := range []struct {
			field string
			cfg   stele.ConsumerConfig
		}{
			{"RetryDelay", stele.ConsumerConfig{RetryDelay: -1}},
			{"MaxRetryDelay", stele.ConsumerConfig{RetryDelay: time.Hour, MaxRetryDelay: time.Minute}},
			{"MaxAttempts", stele.ConsumerConfig{MaxAttempts: -1}},
			{"DeadLetter", stele.ConsumerConfig{DeadLetter: "orders"}},
			{"DeadLetter", stele.ConsumerConfig{DeadLetter: "table"}},
			{"DeadLetter", stele.ConsumerConfig{DeadLetter: "a b"}},
		} {
			c.cfg.Group, c.cfg.Topics = "g", []string{"orders"}
			var invalid *stele.InvalidError
			require.ErrorAs(t, feature.ErrOf(f.node().NewConsumer(f.ctx, c.cfg)), &invalid)
			require.Equal(t, "ConsumerConfig."+c.field, invalid.Field)
		}
		cfg := stele.ConsumerConfig{Group: "g", Topics: []string{"orders"}, DeadLetter: "missing"}
		require.ErrorIs(t, feature.ErrOf(f.node().NewConsumer(f.ctx, cfg)), stele.ErrTopicNotFound)
		cfg.DeadLetter, cfg.MaxAttempts = "", 3
		err := f.node().Transform(f.ctx, cfg, func(context.Context, *stele.Tx, group.Record) error { return nil })
		require.ErrorAs(t, err, new(*stele.InvalidError))
	})
}
