//go:build integration

package pressure

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

// A largeCall prepares one way to move a value between a client and the cluster, and returns the call that does so.
type largeCall func(c *cluster, r stele.Record) func(context.Context) error

// withoutResult drops the first result of a call.
func withoutResult[T any](_ T, err error) error { return err }

// writeAtMember writes a record through a member.
func (c *cluster) writeAtMember(r stele.Record) {
	c.OK(c.producer(c.Node(0), stele.ProducerConfig{}).Produce(c.Ctx, orders, r))
}

var largeCalls = map[string]largeCall{
	"anonymous producer": func(c *cluster, r stele.Record) func(context.Context) error {
		p, err := c.Current().NewProducer(stele.ProducerConfig{Anonymous: true})
		require.NoError(c, err)
		c.OK(p.Produce(c.Ctx, orders, stele.Record{}))
		return func(ctx context.Context) error { return withoutResult(p.Produce(ctx, orders, r)) }
	},
	"transaction": func(c *cluster, r stele.Record) func(context.Context) error {
		transactor, err := c.Current().NewTransactor(c.Ctx, stele.TransactorConfig{})
		require.NoError(c, err)
		return func(ctx context.Context) error {
			tx := transactor.Begin()
			require.NoError(c, tx.Produce(ctx, orders, r))
			return tx.Commit(ctx)
		}
	},
	"schedule": func(c *cluster, r stele.Record) func(context.Context) error {
		scheduler, err := schedule.Open(c.Ctx, c.Current(), "reminders", schedule.Config{})
		require.NoError(c, err)
		item := schedule.Item{ID: "reminder", Topic: orders, After: time.Hour}
		require.NoError(c, scheduler.Add(c.Ctx, item))

		item.Record = r
		return func(ctx context.Context) error { return scheduler.Add(ctx, item) }
	},
	"reader": func(c *cluster, r stele.Record) func(context.Context) error {
		c.writeAtMember(r)
		reader, err := c.Current().NewReader(c.Ctx, stele.TopicPartition{Topic: orders}, stele.FromStart())
		require.NoError(c, err)
		c.Cleanup(reader.Close)
		return func(ctx context.Context) error { return withoutResult(reader.Fetch(ctx, 1<<20)) }
	},
	"topic reader": func(c *cluster, r stele.Record) func(context.Context) error {
		c.writeAtMember(r)
		return func(context.Context) error {
			require.Len(c, c.Read(orders), 1)
			return nil
		}
	},
	"group": func(c *cluster, r stele.Record) func(context.Context) error {
		c.writeAtMember(r)
		return func(ctx context.Context) error {
			consumer, err := c.Current().NewConsumer(ctx, stele.ConsumerConfig{Group: "billing", Topics: []string{orders}})
			require.NoError(c, err)

			got := make(chan struct{})
			go func() {
				_ = consumer.Run(ctx, func(context.Context, stele.ConsumerRecord) error {
					close(got)
					return nil
				})
			}()
			select {
			case <-got:
			case <-ctx.Done():
			}
			return ctx.Err()
		}
	},
	"queue": func(c *cluster, r stele.Record) func(context.Context) error {
		q := c.queueWith(r)
		return func(ctx context.Context) error {
			messages, err := q.Receive(ctx, 1)
			require.NoError(c, err)
			return q.Ack(ctx, messages...)
		}
	},
	"queue without waiting": func(c *cluster, r stele.Record) func(context.Context) error {
		q := c.queueWith(r)
		return func(ctx context.Context) error {
			messages, err := q.ReceiveWithin(ctx, 1, 0)
			require.NoError(c, err)
			require.Len(c, messages, 1)
			return nil
		}
	},
	"list": func(c *cluster, r stele.Record) func(context.Context) error {
		store := c.storeWith(r)
		return func(ctx context.Context) error {
			for _, err := range store.All(ctx, "") {
				return err
			}
			return io.EOF
		}
	},
	"watch": func(c *cluster, r stele.Record) func(context.Context) error {
		store := c.storeWith(r)
		return func(ctx context.Context) error {
			for _, err := range store.Watch(ctx, "", 0) {
				return err
			}
			return io.EOF
		}
	},
	"backup": func(c *cluster, r stele.Record) func(context.Context) error {
		c.writeAtMember(r)
		return func(ctx context.Context) error {
			return withoutResult(backup.Write(ctx, c.Current(), io.Discard, backup.Config{}))
		}
	},
}

// queueWith returns a queue that has one job.
func (c *cluster) queueWith(r stele.Record) *stele.Queue {
	q, err := c.Current().CreateQueue(c.Ctx, orders, "jobs", stele.QueueConfig{})
	require.NoError(c, err)
	c.writeAtMember(r)
	return q
}

// storeWith returns a store that has one value, and whose replica the caller has chosen.
func (c *cluster) storeWith(r stele.Record) *kv.Store {
	store := c.fillStore("values", 1, len(r.Value))
	c.OK(store.Get(c.Ctx, keyOf(0)))
	return store
}

func TestEveryLargeCallCrossesAThinLinkOnce(t *testing.T) {
	longtest.Skip(t)
	const size = 500 << 10 // 16 s of the link, which is longer than CallTimeout

	for name, prepare := range largeCalls {
		t.Run(name, func(t *testing.T) {
			onCluster(t, client, func(c *cluster) {
				call := prepare(c, stele.Record{Value: noise(size)})

				// Without a deadline, the library's own timeouts apply.
				ctx, cancel := context.WithCancel(c.Context())
				defer cancel()
				defer time.AfterFunc(2*time.Minute, cancel).Stop()

				// The first large read of a store asks every replica, and so learns that the slow link is its own.
				if name == "list" || name == "watch" {
					c.crossesOnce(thin(256), 3*size, func() { require.NoError(c, call(ctx)) })
				}
				c.crossesOnce(thin(256), size, func() { require.NoError(c, call(ctx)) })
			})
		})
	}
}

func TestAWorkerKeepsALargeJobThatIsArriving(t *testing.T) {
	onCluster(t, client, func(c *cluster) {
		const partitions = 3
		c.Create("renders", stele.TopicConfig{Partitions: partitions})
		q, err := c.Current().CreateQueue(c.Ctx, "renders", "jobs", stele.QueueConfig{})
		require.NoError(c, err)
		for i := range uint32(partitions) {
			c.Write("renders", i, stele.Record{Value: noise(large)})
		}

		// The other partitions have jobs too, so a worker could turn to them.
		c.crossesOnce(thin(256), partitions*large, func() {
			for range partitions {
				messages, err := q.Receive(c.Ctx, 1)
				require.NoError(c, err)
				require.NoError(c, q.Ack(c.Ctx, messages...))
			}
		})
	})
}

func TestAMemberDeliversAnAcceptedRecordOverAThinLinkOnce(t *testing.T) {
	onCluster(t, member, func(c *cluster) {
		c.findLeader()
		const size = 500 << 10
		c.crossesOnce(thin(256), size, func() {
			delivery, err := c.Current().Accept(c.Ctx, orders, stele.Record{Value: noise(size)})
			require.NoError(c, err)
			require.NoError(c, delivery.Wait(c.Ctx))
		})
	})
}

func TestALargeDeadLetterIsRedrivenOverAThinLink(t *testing.T) {
	onCluster(t, client, func(c *cluster) {
		q := c.queueWithDeadLetter(stele.Record{Value: noise(500 << 10)})

		// The client downloads the letter, and uploads it again.
		c.network.SetLink(client, thin(256))
		redriven, err := q.Redrive(c.Within(time.Minute))
		require.NoError(c, err)
		require.Equal(c, 1, redriven)
	})
}
