package group_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// runProcess consumes on a new client until all partitions are committed up to end, or a handler calls crash. It
// reports the latter.
func (f *fixture) runProcess(concurrency int, end stele.Offset, handle func(_ context.Context, _ stele.ConsumerRecord, crash func()) error) bool {
	client := f.Connect()
	c, err := client.NewConsumer(f.ctx, stele.ConsumerConfig{
		Group:          "g",
		Topics:         []string{"orders"},
		DeadLetter:     "dead",
		Concurrency:    concurrency,
		SessionTimeout: time.Second,
	})
	require.NoError(f, err)

	alive, crash := context.WithCancel(f.ctx)
	defer crash()
	ended := make(chan error)
	go func() {
		ended <- c.Run(f.ctx, func(ctx context.Context, r stele.ConsumerRecord) error { return handle(ctx, r, crash) })
	}()

	for lags := true; lags && testcluster.SleepIn(alive, 200*time.Millisecond); {
		lags = false
		for _, p := range f.describe().Partitions {
			lags = lags || p.Offset < end
		}
	}
	client.Abort()
	<-ended
	return alive.Err() != nil
}

func TestRunGetsPastARecordThatCrashesItsProcess(t *testing.T) {
	for _, concurrency := range []int{1, 16} {
		t.Run(fmt.Sprint("concurrency ", concurrency), func(t *testing.T) {
			run(t, 1, 3, func(t *testing.T, f *fixture) {
				f.createTopic("dead", stele.TopicConfig{})
				for p := range uint32(3) {
					f.Write("orders", p, make([]stele.Record, 20)...)
				}

				var handled sync.Map
				crashes := 0
				for f.runProcess(concurrency, 20, func(ctx context.Context, r stele.ConsumerRecord, crash func()) error {
					if r.Partition == 1 && r.Offset == 7 {
						crash()
						<-ctx.Done()
					}
					if testcluster.SleepIn(ctx, 5*time.Millisecond) {
						handled.Store(fmt.Sprint(r.Partition, "/", r.Offset), true)
					}
					return ctx.Err()
				}) {
					crashes++
					require.LessOrEqual(t, crashes, 8, "five attempts, and three crashes that lead to the record")
				}

				letters := f.Read("dead")
				require.Len(t, letters, 1)
				headers := fmt.Sprintf("%s", letters[0].Headers)
				require.Regexp(t, "stele-partition 1.*stele-offset 7.*stele-attempts 5.*crashes its process", headers)

				others := 0
				for range handled.Range {
					others++
				}
				require.Equal(t, 59, others)
			})
		})
	}
}

// crashTwice makes the partitions that have records suspect.
func (f *fixture) crashTwice() {
	for range 2 {
		f.runProcess(16, 64, func(ctx context.Context, _ stele.ConsumerRecord, crash func()) error {
			testcluster.SleepIn(ctx, 100*time.Millisecond)
			crash()
			<-ctx.Done()
			return ctx.Err()
		})
	}
	time.Sleep(2 * time.Second)
}

func TestARecordThatFailsEndsTheSearchForACrash(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.createTopic("dead", stele.TopicConfig{})
		f.Write("orders", 0, make([]stele.Record, 16)...)
		f.crashTwice()

		var handled atomic.Int32
		c := f.start(stele.ConsumerConfig{DeadLetter: "dead", Concurrency: 4, MaxAttempts: 100}, func(_ context.Context, r stele.ConsumerRecord, _ int) error {
			if r.Offset == 0 {
				return errTransient
			}
			handled.Add(1)
			return nil
		})
		time.Sleep(5 * time.Second)
		require.EqualValues(t, 15, handled.Load())
		_ = c.stop()
	})
}

func TestASlowRecordHoldsUpOtherPartitionsOnlyDuringTheSearch(t *testing.T) {
	run(t, 1, 4, func(t *testing.T, f *fixture) {
		f.createTopic("dead", stele.TopicConfig{})
		for p := range uint32(4) {
			f.Write("orders", p, stele.Record{})
		}
		f.crashTwice()

		var started atomic.Int32
		c := f.start(stele.ConsumerConfig{DeadLetter: "dead", Concurrency: 4}, func(ctx context.Context, _ stele.ConsumerRecord, _ int) error {
			started.Add(1)
			<-ctx.Done()
			return ctx.Err()
		})
		time.Sleep(50 * time.Second)
		require.EqualValues(t, 1, started.Load())
		time.Sleep(15 * time.Second)
		require.EqualValues(t, 4, started.Load())
		_ = c.stop()
	})
}

func TestUnrelatedCrashesAndDeploysKeepTheConcurrency(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.createTopic("dead", stele.TopicConfig{})
		f.Write("orders", 0, slices.Repeat([]stele.Record{{}}, 64)...)

		// Deploys while all records fail, and then a crash, all at the same offset.
		for range 3 {
			c := f.start(stele.ConsumerConfig{DeadLetter: "dead", Concurrency: 16}, func(context.Context, stele.ConsumerRecord, int) error {
				return errTransient
			})
			time.Sleep(500 * time.Millisecond)
			_ = c.stop()
		}
		f.runProcess(16, 64, func(ctx context.Context, _ stele.ConsumerRecord, crash func()) error {
			crash()
			<-ctx.Done()
			return ctx.Err()
		})
		time.Sleep(2 * time.Second)

		began := time.Now()
		f.runProcess(16, 64, func(context.Context, stele.ConsumerRecord, func()) error {
			time.Sleep(time.Second)
			return nil
		})
		require.Less(t, time.Since(began), 5*time.Second)
	})
}
