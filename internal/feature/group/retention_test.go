package group_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// These tests start new groups on a topic that is older than its retention and still written, so that
// its oldest records are always seconds from expiry.

const retention = 2 * time.Minute

// runAged calls test once "orders" is such a topic. Each partition gets a record a second.
func runAged(t *testing.T, partitions uint32, test func(*testing.T, *fixture), configure ...func(*stele.Config)) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.Allow(time.Hour)
		f.ctx = f.Ctx
		require.NoError(t, f.node().DeleteTopic(f.ctx, "orders"))
		f.create(stele.TopicConfig{Partitions: partitions, Retention: stele.Retention{Age: retention}})

		writing, stop := context.WithCancel(f.ctx)
		var writer sync.WaitGroup
		defer writer.Wait()
		defer stop()

		producer, err := f.node().NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		writer.Go(func() {
			for clock.Sleep(writing, time.Second, nil) == nil {
				for p := range partitions {
					_, err := producer.ProduceTo(f.ctx, "orders", p, stele.Record{Value: []byte("order")})
					assert.NoError(t, err)
				}
			}
		})

		virtual.Sleep(retention + 20*time.Second)
		require.Positive(t, f.ranges()[partitions-1].Start)
		test(t, f)
	}, configure...)
}

func (f *fixture) ranges() []stele.OffsetRange {
	ranges, err := f.node().Offsets(f.ctx, "orders")
	require.NoError(f.t, err)
	return ranges
}

// catchUp polls until c has delivered a record of each partition that is newer than the call.
func (f *fixture) catchUp(c *stele.Consumer) {
	f.t.Helper()
	ranges := f.ranges()
	caughtUp := map[uint32]bool{}
	for len(caughtUp) < len(ranges) {
		records, err := c.Poll(f.ctx)
		require.NoError(f.t, err)
		for _, r := range records {
			if r.Offset >= ranges[r.Partition].End {
				caughtUp[r.Partition] = true
			}
		}
	}
}

// requireProgress checks that the group has committed all but the last few seconds of each partition.
func (f *fixture) requireProgress() {
	f.t.Helper()
	for _, p := range f.describe().Partitions {
		require.Greater(f.t, p.Offset, p.End-10)
	}
}

func TestANewGroupRecoversFromAHandlerThatFailedOnItsFirstRecord(t *testing.T) {
	runAged(t, 2, func(t *testing.T, f *fixture) {
		down := errors.New("the database is down")
		for range 3 {
			c := f.join(stele.ConsumerConfig{})
			require.ErrorIs(t, c.Run(f.ctx, func(context.Context, stele.ConsumerRecord) error { return down }), down)
			require.NoError(t, c.Close(f.ctx))
			virtual.Sleep(10 * time.Second)
		}

		c := f.join(stele.ConsumerConfig{})
		err := c.Run(f.Within(15*time.Second), func(context.Context, stele.ConsumerRecord) error { return nil })
		require.ErrorIs(t, err, context.DeadlineExceeded)
		f.requireProgress()
	})
}

func TestTheInstancesOfANewGroupMayStartInTurn(t *testing.T) {
	longtest.SkipSlow(t)

	// Each record takes a while, so that the first instance has not reached all partitions when the next starts.
	const work = 30 * time.Millisecond

	// A batch can end after the first few records of a partition. That commit expires before the handover.
	cfg := stele.ConsumerConfig{Group: "g", Topics: []string{"orders"}}
	poll := func(ctx context.Context, node *stele.Node) error {
		c, err := node.NewConsumer(ctx, cfg)
		for err == nil {
			var records []stele.ConsumerRecord
			if records, err = c.Poll(ctx); err == nil {
				time.Sleep(time.Duration(len(records)) * work)
				err = c.Commit(ctx)
			}
		}
		return err
	}
	transform := func(ctx context.Context, node *stele.Node) error {
		return node.Transform(ctx, cfg, func(ctx context.Context, tx *stele.Tx, r stele.ConsumerRecord) error {
			time.Sleep(work)
			return tx.Produce(ctx, "copies", r.Record)
		})
	}

	for name, consume := range map[string]func(context.Context, *stele.Node) error{"Poll": poll, "Transform": transform} {
		t.Run(name, func(t *testing.T) {
			runAged(t, 16, func(t *testing.T, f *fixture) {
				f.createTopic("copies", stele.TopicConfig{})
				ctx := f.Within(90 * time.Second)

				var instances sync.WaitGroup
				for range 3 {
					instances.Go(func() {
						err := consume(ctx, f.node())
						assert.Error(t, ctx.Err(), "the instance has ended early: %v", err)
					})
					virtual.Sleep(15 * time.Second)
				}
				instances.Wait()
				f.requireProgress()
			})
		})
	}
}

func TestNewGroupsMayWarmUpBeforeTheyConsume(t *testing.T) {
	longtest.Skip(t)
	runAged(t, 32, func(t *testing.T, f *fixture) {
		var consumers []*stele.Consumer
		for i := range 40 {
			consumers = append(consumers, f.join(stele.ConsumerConfig{Group: fmt.Sprint("g", i)}))
		}

		virtual.Sleep(15 * time.Second)
		for _, c := range consumers {
			f.catchUp(c)
			require.NoError(t, c.Close(f.ctx))
		}
	})
}

func TestAGroupThatNeverCommitsStartsAgain(t *testing.T) {
	runAged(t, 2, func(t *testing.T, f *fixture) {
		for range 2 {
			c := f.join(stele.ConsumerConfig{})
			f.catchUp(c)
			require.NoError(t, c.Close(f.ctx))
			virtual.Sleep(30 * time.Second)
		}
	})
}

func TestANewGroupWithRetriesOutlastsAnOutageAndWarns(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	runAged(t, 1, func(t *testing.T, f *fixture) {
		f.createTopic("failed", stele.TopicConfig{})
		c := f.join(stele.ConsumerConfig{DeadLetter: "failed", MaxAttempts: 100})
		first := f.ranges()[0].Start

		up := time.Now().Add(15 * time.Second)
		var handled, last atomic.Int64
		err := c.Run(f.Within(time.Minute), func(_ context.Context, r stele.ConsumerRecord) error {
			if time.Now().Before(up) {
				return errors.New("the database is down")
			}
			handled.Add(1)
			last.Store(int64(r.Offset))
			return nil
		})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		f.requireProgress()

		var expired int64
		for _, warning := range logs.FilterMessageSnippet("older than the reader expired").All() {
			expired += warning.ContextMap()["records"].(int64)
		}
		require.Positive(t, expired)
		require.Equal(t, last.Load()+1-int64(first), handled.Load()+expired, "each record is handled or counted")
	}, func(cfg *stele.Config) { cfg.Logger = zap.New(core) })
}
