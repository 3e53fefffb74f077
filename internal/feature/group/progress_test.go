package group_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/group"
)

var errStop = errors.New("stop")

func TestBacklogDelaysAnotherTopicByOneTurn(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.value = make([]byte, 100)
		f.write(5000, 0, 0, 0, 0)
		f.createTopic("urgent", stele.TopicConfig{Partitions: 20})
		var written time.Time
		var waiting int
		handle := func(_ context.Context, r stele.ConsumerRecord) error {
			switch {
			case r.Topic == "urgent":
				waiting--
				if waiting == 0 {
					return errStop
				}
				return nil
			case r.Offset == 10:
				written, waiting = time.Now(), 20
				for p := range uint32(20) {
					f.writeTo("urgent", 1, p)
				}
			}
			time.Sleep(10 * time.Millisecond)
			return nil
		}
		cfg := stele.ConsumerConfig{Group: "run", Topics: []string{"orders", "urgent"}}
		require.ErrorIs(t, f.join(cfg).Run(f.ctx, handle), errStop)
		require.Less(t, time.Since(written), time.Second)

		cfg.Group, cfg.MaxPollRecords = "poll", 200
		require.NoError(t, f.node().ResetGroup(f.ctx, "poll", "urgent", stele.FromEnd()))
		for c, done := f.join(cfg), false; !done; {
			records, err := c.Poll(f.ctx)
			require.NoError(t, err)
			done = slices.ContainsFunc(records, func(r stele.ConsumerRecord) bool { return handle(f.ctx, r) != nil })
		}
		require.Less(t, time.Since(written), 3*time.Second)
	})
}

func TestPartitionsTakeTurnsOfOnePoll(t *testing.T) {
	run(t, 1, 3, func(t *testing.T, f *fixture) {
		f.write(100, 0, 1, 2)
		c := f.join(stele.ConsumerConfig{MaxPollRecords: 10})
		time.Sleep(time.Second)
		var counts [3]stele.Offset
		for _, r := range f.poll(c, 300) {
			require.Equal(t, counts[r.Partition], r.Offset)
			counts[r.Partition]++
			require.LessOrEqual(t, r.Offset-slices.Min(counts[:]), stele.Offset(10))
		}
	})
}

func TestUnavailablePartitionsDelayNothingElse(t *testing.T) {
	run(t, 3, 3, func(t *testing.T, f *fixture) {
		f.createTopic("fragile", stele.TopicConfig{Partitions: 6, Replicas: 2})
		f.writeTo("fragile", 1, 0, 1, 2, 3, 4, 5)
		cfg := stele.ConsumerConfig{Topics: []string{"orders", "fragile"}}
		a := f.join(cfg)
		f.poll(a, 6)
		require.NoError(t, a.Commit(f.ctx))
		f.Kill(2)
		time.Sleep(5 * time.Second)

		began := time.Now()
		f.write(1, 0, 1, 2)
		f.poll(a, 3)
		require.NoError(t, a.Commit(f.ctx))
		f.Via = 1
		b := f.join(cfg)
		f.await("a rebalance", func() bool { return len(b.Assignment()) >= 4 })
		require.NoError(t, a.Close(f.ctx))
		f.write(1, 0, 1, 2)
		f.poll(b, 3)
		require.NoError(t, b.Commit(f.ctx))
		require.Less(t, time.Since(began), 2*time.Second)
		unavailable := slices.DeleteFunc(f.describe().Partitions, func(p stele.GroupPartition) bool { return p.End != stele.NoOffset })
		require.NotEmpty(t, unavailable)
	})
}

func TestDescribeWaitsOnceForUnavailablePartitions(t *testing.T) {
	run(t, 3, 1, func(t *testing.T, f *fixture) {
		f.createTopic("fragile", stele.TopicConfig{Partitions: 100, Replicas: 2})
		require.NoError(t, f.node().ResetGroup(f.ctx, "g", "fragile", stele.FromStart()))
		f.Kill(2)
		time.Sleep(4 * time.Second)
		began := time.Now()
		unavailable := slices.DeleteFunc(f.describe().Partitions, func(p stele.GroupPartition) bool { return p.End != stele.NoOffset })
		require.Less(t, time.Since(began), 3*time.Second)
		require.InDelta(t, 67, len(unavailable), 2)
	})
}

func TestPartitionsMoveAfterRunHasReturned(t *testing.T) {
	run(t, 1, 2, func(t *testing.T, f *fixture) {
		f.Allow(24 * time.Hour)
		f.ctx = f.Ctx
		f.write(1, 0, 1)
		cfg := stele.ConsumerConfig{SessionTimeout: time.Minute}
		a, b := f.join(cfg), f.join(cfg)
		cfg.Group = "slow"
		slow := f.join(cfg)
		f.poll(slow, 2)
		require.ErrorIs(t, a.Run(f.ctx, func(context.Context, stele.ConsumerRecord) error { return errStop }), errStop)
		f.poll(b, 1)
		require.NoError(t, b.Commit(f.ctx))
		time.Sleep(5*time.Minute - time.Second)
		require.Len(t, a.Assignment(), 1)
		time.Sleep(2 * time.Second)
		require.Len(t, b.Assignment(), 2)
		require.Len(t, f.describe().Members, 1)
		require.NoError(t, slow.Commit(f.ctx), "processing after Poll has no limit")

		require.NoError(t, b.Close(f.ctx))
		require.Equal(t, "k", string(f.poll(a, 1)[0].Key), "the next call rejoins")
		require.NoError(t, a.Close(f.ctx))
		require.Empty(t, f.describe().Members)
	})
}

func TestCanceledLoopsRepeatNothing(t *testing.T) {
	for _, auto := range []bool{true, false} {
		t.Run(fmt.Sprint("AutoCommit=", auto), func(t *testing.T) {
			run(t, 1, 1, func(t *testing.T, f *fixture) {
				f.write(150, 0)
				c := f.join(stele.ConsumerConfig{AutoCommit: auto, MaxPollRecords: 100})
				ctx, cancel := context.WithCancel(f.ctx)
				_, err := c.Poll(ctx)
				require.NoError(t, err)
				cancel()
				if !auto { // as in the manual
					require.NoError(t, c.Commit(context.WithoutCancel(ctx)))
				}
				_, err = c.Poll(ctx)
				require.ErrorIs(t, err, context.Canceled)
				require.NoError(t, c.Close(ctx))
				f.requireOffsets(100)
			})
		})
	}
}

func TestTransformCommitsRecordsBeforeAFailure(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.write(15, 0)
		f.createTopic("out", stele.TopicConfig{Partitions: 2})
		cfg := stele.ConsumerConfig{Group: "g", Topics: []string{"orders"}}
		failAt := func(offset stele.Offset, fail func() error) stele.TransformFunc {
			return func(ctx context.Context, tx *stele.Tx, r stele.ConsumerRecord) error {
				require.NoError(t, tx.ProduceTo(ctx, "out", 0, stele.Record{Value: []byte{byte(r.Offset)}}))
				if r.Offset != offset {
					return nil
				}
				require.NoError(t, errors.Join(tx.ProduceTo(ctx, "out", 0, r.Record), tx.ProduceTo(ctx, "out", 1, r.Record)))
				return fail()
			}
		}
		for range 2 {
			err := f.node().Transform(f.ctx, cfg, failAt(10, func() error { return errStop }))
			require.ErrorIs(t, err, errStop)
			requirePosition(t, err, 0, 10)
			f.requireOffsets(10)
		}
		requirePosition(t, f.node().Transform(f.ctx, cfg, failAt(12, func() error { panic("boom") })), 0, 12)
		ctx, cancel := context.WithCancel(f.ctx)
		require.ErrorIs(t, f.node().Transform(ctx, cfg, failAt(14, func() error { cancel(); return ctx.Err() })), context.Canceled)
		f.requireOffsets(14)

		out := f.join(stele.ConsumerConfig{Group: "out", Topics: []string{"out"}})
		for i, r := range f.poll(out, 14) {
			require.Equal(t, []byte{byte(i)}, r.Value)
		}
		f.pollNothing(out)
	})
}

func TestUnlistedTopicIsLeftOutOfLag(t *testing.T) {
	registry := prometheus.NewRegistry()
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		requireLag := func(lag int64) {
			t.Helper()
			require.Equal(t, lag, f.describe().Lag)
			require.EqualValues(t, lag, scrape(t, registry, "stele_consumer_lag")["g"])
		}
		f.createTopic("old", stele.TopicConfig{})
		f.writeTo("old", 5, 0)
		f.write(2, 0)
		require.NoError(t, f.join(stele.ConsumerConfig{Topics: []string{"orders", "old"}}).Close(f.ctx))
		requireLag(7)
		c := f.join(stele.ConsumerConfig{})
		requireLag(2)
		require.NoError(t, c.Close(f.ctx))
		requireLag(7)
	}, func(cfg *stele.Config) { cfg.Metrics = registry })
}

func TestIdleTimeoutCoversEveryWayToStop(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		c := f.join(stele.ConsumerConfig{IdleTimeout: time.Second})
		transactor, err := f.node().NewTransactor(f.ctx, stele.TransactorConfig{Consumer: c})
		require.NoError(t, err)
		for _, stop := range []func(){
			func() { f.pollNothing(c) },
			func() {
				f.write(1, 0)
				require.ErrorIs(t, transactor.Run(f.ctx, func(context.Context, *stele.Tx, stele.ConsumerRecord) error {
					time.Sleep(2 * time.Second)
					return errStop
				}), errStop)
			},
		} {
			stop()
			require.Len(t, c.Assignment(), 1)
			time.Sleep(1100 * time.Millisecond)
			require.Empty(t, f.describe().Members)
		}
	})
}

func TestProcessTimeout(t *testing.T) {
	for _, way := range []string{"Run", "concurrent Run", "Transform", "Poll"} {
		t.Run(way, func(t *testing.T) {
			run(t, 1, 1, func(t *testing.T, f *fixture) {
				f.write(4, 0)
				cfg := stele.ConsumerConfig{Group: "g", Topics: []string{"orders"}, ProcessTimeout: time.Second}
				hung, release, done := make(chan context.Context, 1), make(chan struct{}), make(chan error)
				handle := func(ctx context.Context, r stele.ConsumerRecord) error {
					time.Sleep(600 * time.Millisecond)
					if r.Offset == 2 {
						hung <- ctx
						<-release
					}
					return nil
				}
				switch way {
				case "concurrent Run":
					cfg.Concurrency = 4
					fallthrough
				case "Run":
					c := f.join(cfg)
					go func() { done <- c.Run(f.ctx, handle) }()
				case "Transform":
					go func() {
						done <- f.node().Transform(f.ctx, cfg, func(ctx context.Context, _ *stele.Tx, r stele.ConsumerRecord) error { return handle(ctx, r) })
					}()
				case "Poll":
					c := f.join(cfg)
					require.NoError(t, c.CommitRecords(f.ctx, f.poll(c, 4)[1]))
					require.EqualValues(t, 2, f.poll(f.join(stele.ConsumerConfig{}), 2)[0].Offset)
					require.ErrorIs(t, c.Commit(f.ctx), stele.ErrRevoked)
					return
				}
				ctx, began := <-hung, time.Now()
				require.EqualValues(t, 2, f.poll(f.join(stele.ConsumerConfig{}), 2)[0].Offset)
				require.Less(t, time.Since(began), time.Second)
				require.Error(t, ctx.Err())
				close(release)
				err := <-done
				require.ErrorIs(t, err, group.ErrProcessTimeout)
				requirePosition(t, err, 0, 2)
			})
		})
	}
}

func TestSkipDeleted(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		n := f.node()
		f.createTopic("a", stele.TopicConfig{})
		cfg := stele.ConsumerConfig{Topics: []string{"orders", "a", "b"}, SkipDeleted: true, AutoCommit: true, Start: stele.FromEnd()}
		c := f.join(cfg)
		expect := func(topic string, offset stele.Offset) {
			t.Helper()
			f.writeTo(topic, 1, 0)
			r := f.poll(c, 1)[0]
			require.Equal(t, fmt.Sprint(topic, offset), fmt.Sprint(r.Topic, r.Offset))
			f.pollNothing(c)
		}
		expect("a", 0)
		f.createTopic("b", stele.TopicConfig{})
		expect("b", 0)

		require.NoError(t, n.DeleteTopic(f.ctx, "a", stele.WithGrace(time.Hour)))
		time.Sleep(3 * time.Second)
		expect("orders", 0)
		require.NoError(t, f.join(cfg).Close(f.ctx))
		expect("orders", 1)
		_, err := n.UndeleteTopic(f.ctx, "a")
		require.NoError(t, err)
		expect("a", 1)

		require.NoError(t, n.DeleteTopic(f.ctx, "b"))
		expect("orders", 2)
		require.NoError(t, c.Close(f.ctx))
		c = f.join(cfg)
		expect("a", 2)
		f.createTopic("b", stele.TopicConfig{})
		expect("b", 0)

		for _, name := range cfg.Topics {
			require.NoError(t, n.DeleteTopic(f.ctx, name))
		}
		_, err = c.Poll(f.ctx)
		require.ErrorIs(t, err, stele.ErrTopicDeleted)
		cfg.Group = "g"
		_, err = n.NewConsumer(f.ctx, cfg)
		require.ErrorIs(t, err, stele.ErrTopicNotFound)
	})
}
