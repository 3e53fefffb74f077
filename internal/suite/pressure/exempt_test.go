//go:build integration

package pressure

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
)

// whileShedding calls step ten times while most calls of w are shed. Each step has the deadline of those calls.
func (c *cluster) whileShedding(w writer, step func(ctx context.Context)) {
	const capacity = 200 // calls a second, at most
	l := &load{
		cluster: c,
		writer:  w,
	}
	defer l.calls.Wait()

	l.call(c.Ctx)
	c.limit(bottleneck{diskBytes: capacity * recordBytes})
	defer c.limit(bottleneck{})
	l.offer(3*capacity, 10)

	for range 10 {
		ctx := c.Within(deadline)
		l.calls.Go(func() { step(ctx) })

		// The newest calls are admitted first, so a step that had to wait would stay behind these.
		time.Sleep(time.Microsecond)
		for range capacity {
			l.begin(deadline)
		}

		counts := l.offer(3*capacity, 3)
		require.Greater(c, counts[shed], counts[success])
	}
}

func TestExemptCallsSucceedInAnOverloadedPartition(t *testing.T) {
	longtest.Skip(t)

	for name, prepare := range map[string]func(*cluster, *stele.Producer) func(context.Context) error{
		"asynchronous": func(_ *cluster, p *stele.Producer) func(context.Context) error {
			return func(ctx context.Context) error {
				result := make(chan error, 1)
				p.ProduceAsync(ctx, orders, recordOf(0), func(_ stele.Position, err error) { result <- err })
				return <-result
			}
		},
		"several batches": func(_ *cluster, p *stele.Producer) func(context.Context) error {
			large := stele.Record{Value: make([]byte, 40<<10)}
			return func(ctx context.Context) error { return feature.ErrOf(p.Produce(ctx, orders, large, large)) }
		},
		"several batches and partitions": func(_ *cluster, p *stele.Producer) func(context.Context) error {
			large := stele.Record{Value: make([]byte, 40<<10)}
			all := []stele.Record{large, large}
			for id := range 8 {
				all = append(all, recordOf(id))
			}
			return func(ctx context.Context) error { return feature.ErrOf(p.Produce(ctx, orders, all...)) }
		},
		"acknowledgement": func(c *cluster, _ *stele.Producer) func(context.Context) error {
			q, err := c.Current().CreateQueue(c.Ctx, orders, "jobs", stele.QueueConfig{Visibility: time.Hour})
			require.NoError(c, err)
			c.Write(orders, 0, make([]stele.Record, 10)...)
			jobs, err := q.Receive(c.Ctx, 10)
			require.NoError(c, err)

			leased := make(chan stele.QueueMessage, len(jobs))
			for _, job := range jobs {
				leased <- job
			}
			return func(ctx context.Context) error { return q.Ack(ctx, <-leased) }
		},
		"offset commit": func(c *cluster, _ *stele.Producer) func(context.Context) error {
			consumer, err := c.Current().NewConsumer(c.Ctx, stele.ConsumerConfig{
				Group:  "billing",
				Topics: []string{orders},
			})
			require.NoError(c, err)
			return func(ctx context.Context) error {
				if _, err := consumer.Poll(ctx); err != nil {
					return err
				}
				return consumer.Commit(ctx)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c := start(t, client, 2, smallestMemory)
				p := c.producer(c.Current(), stele.ProducerConfig{MaxBatchBytes: 64 << 10})
				call := prepare(c, p)

				write := func(ctx context.Context, id int) error { return feature.ErrOf(p.Produce(ctx, orders, recordOf(id))) }
				var late atomic.Int32
				c.whileShedding(writer{write: write}, func(ctx context.Context) {
					err := call(ctx)

					// Two batches may each wait 0.7 s in the queue, and one of them 0.8 s for a checkpoint.
					// An asynchronous record waits as long behind its producer's earlier batches.
					twoBatches := name == "asynchronous" || strings.HasPrefix(name, "several batches")
					if twoBatches && errors.Is(err, stele.ErrOutcomeUnknown) {
						assert.Less(t, late.Add(1), int32(5), "half of the calls were sent, but late: %v", err)
						return
					}
					assert.NoError(t, err)
				})
			})
		})
	}
}

func TestCallsWithoutAcknowledgementsAreNeverShed(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		l := &load{cluster: start(t, client, 1, smallestMemory)}
		p := l.producer(l.Current(), stele.ProducerConfig{
			Acks:             stele.AcksNone,
			MaxBufferedBytes: 256 << 10,
		})
		l.write = func(ctx context.Context, id int) error { return feature.ErrOf(p.Produce(ctx, orders, recordOf(id))) }
		defer l.calls.Wait()

		l.limit(bottleneck{diskBytes: 200 * recordBytes})
		defer l.limit(bottleneck{})
		l.offer(600, 10)

		counts := l.offer(600, 20)
		require.Positive(t, counts[success])
		require.Positive(t, counts[rejected], "no call has waited for the buffer until its deadline")
		require.Zero(t, counts[shed])
	})
}

func TestARestoreSucceedsInAnOverloadedCluster(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		c := start(t, member, 1, smallestMemory)
		c.Create("saved", stele.TopicConfig{})
		c.Write("saved", 0, recordOf(1), recordOf(2))

		var file bytes.Buffer
		c.OK(backup.Write(c.Ctx, c.Current(), &file, backup.Config{Topics: []string{"saved"}}))

		// A restore takes many commits, so the deadline of one call is too short for it.
		var copies atomic.Int32
		c.whileShedding(records(c), func(context.Context) {
			cfg := backup.RestoreConfig{Rename: map[string]string{"saved": fmt.Sprint("copy-", copies.Add(1))}}
			_, err := backup.Restore(c.Within(10*deadline), c.Current(), cfg, bytes.NewReader(file.Bytes()))
			assert.NoError(t, err)
		})

		for i := range copies.Load() {
			require.Len(t, c.Read(fmt.Sprint("copy-", i+1)), 2)
		}
	})
}

func TestExpiryIsExemptInAnOverloadedStore(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		c := start(t, member, 1, smallestMemory)
		w := keys(c)
		store, err := kv.Open(c.Ctx, c.Current(), "keys", kv.Config{})
		require.NoError(t, err)

		const ttl = 20 * time.Second
		c.OK(store.Commit(c.Ctx, kv.Put("session", nil).WithTTL(ttl)))

		// The removal is proposed at once, but it follows admitted writes, which may take until their deadline.
		// Its own commit gets another deadline.
		gone := time.Now().Add(ttl + 2*deadline)

		c.whileShedding(w, func(ctx context.Context) {
			if time.Now().After(gone) {
				assert.ErrorIs(t, feature.ErrOf(store.Get(ctx, "session")), kv.ErrNotFound)
			}
		})
		require.True(t, time.Now().After(gone.Add(10*time.Second)), "no step came after the expiry")
	})
}

func TestAnElectionThatTheDeadlineOutlastsFailsNothing(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		c := start(t, client, 1, smallestMemory)
		w := records(c)
		patient := &load{cluster: c, writer: w}
		impatient := &load{cluster: c, writer: w}
		patient.call(c.Ctx)

		leader := c.Leader(orders, 0)
		c.Partition(leader)
		c.CutClient(c.Current(), leader)

		const calls = 250
		for range calls {
			patient.begin(4 * time.Second)
			impatient.begin(100 * time.Millisecond)
			time.Sleep(20 * time.Millisecond)
		}
		patient.calls.Wait()
		impatient.calls.Wait()

		require.Equal(t, [fates]int{success: 1 + calls}, patient.takeCounts())
		require.Less(t, impatient.takeCounts()[success], calls)
	})
}
