//go:build integration

package clienttest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kafka"
	"github.com/stelelog/stele/topic/topictest"
)

// simulate runs f with three members in virtual time. ctx ends after ten minutes.
func simulate(t *testing.T, f func(ctx context.Context, t *testing.T, c *topictest.Cluster), configure ...func(*stele.Config)) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		slow := func(cfg *stele.Config) { cfg.Tick = 0 } // the default
		f(ctx, t, topictest.Start(t, 3, append(configure, slow)...))
	})
}

// must fails the test, by panicking, if err is not nil.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func errOf[T any](_ T, err error) error { return err }

func eventually(ctx context.Context, t *testing.T, what string, cond func() bool) {
	t.Helper()
	for ; !cond(); time.Sleep(50 * time.Millisecond) {
		require.NoError(t, ctx.Err(), what)
	}
}

func record(v any) stele.Record {
	return stele.Record{Key: fmt.Append(nil, v), Value: fmt.Append(nil, v)}
}

// produce writes the numbers from first up to end, and returns them.
func produce(ctx context.Context, t *testing.T, n *stele.Node, topic string, first, end int) (values []string) {
	t.Helper()
	p := must(n.NewProducer(stele.ProducerConfig{}))
	var records []stele.Record
	for i := first; i < end; i++ {
		records, values = append(records, record(i)), append(values, fmt.Sprint(i))
	}
	require.NoError(t, errors.Join(errOf(p.Produce(ctx, topic, records...)), p.Close(ctx)))
	return values
}

// readAll returns the values that a topic holds.
func readAll(ctx context.Context, t *testing.T, n *stele.Node, topic string) (values []string) {
	t.Helper()
	r := must(n.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{topic}, StopAtEnd: true}))
	defer r.Close()
	for record, err := range r.Records(ctx) {
		require.NoError(t, err)
		values = append(values, string(record.Value))
	}
	return values
}

func TestWorker(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, c *topictest.Cluster) {
		n := c.Connect()
		require.True(t, n.Readiness().Ready())
		for _, name := range []string{"orders", "invoices", "audit"} {
			must(n.CreateTopic(ctx, name, stele.TopicConfig{Partitions: 4}))
		}
		require.ErrorIs(t, errOf(n.CreateTopic(ctx, "orders", stele.TopicConfig{})), stele.ErrTopicExists)
		require.NoError(t, n.Attach(ctx, "orders", "audit", stele.AttachConfig{}))
		want := produce(ctx, t, n, "orders", 0, 40)
		require.ElementsMatch(t, want, readAll(ctx, t, n, "orders"))

		reader := must(n.NewReader(ctx, stele.TopicPartition{Topic: "orders", Partition: 2}, stele.FromStart()))
		require.Equal(t, must(n.Offsets(ctx, "orders"))[2].End, must(reader.Fetch(ctx, 1<<20)).End())

		consumer := must(n.NewConsumer(ctx, stele.ConsumerConfig{Group: "billing", Topics: []string{"orders"}}))
		var got []string
		for len(got) < len(want) {
			for _, r := range must(consumer.Poll(ctx)) {
				got = append(got, string(r.Value))
			}
		}
		require.ElementsMatch(t, want, got)
		require.NoError(t, consumer.Commit(ctx))
		group := must(c.Node(0).DescribeGroup(ctx, "billing"))
		require.Zero(t, group.Lag)
		require.Equal(t, "client-0", group.Members[0].Name)
		require.NoError(t, consumer.Close(ctx))

		queue := must(n.CreateQueue(ctx, "orders", "mail", stele.QueueConfig{}))
		for got = nil; len(got) < len(want); {
			messages := must(queue.Receive(ctx, 10))
			for _, m := range messages {
				got = append(got, string(m.Value))
			}
			require.NoError(t, queue.Ack(ctx, messages...))
		}
		require.ElementsMatch(t, want, got)

		running, stop := context.WithCancel(ctx)
		done := make(chan error)
		go func() {
			done <- n.Transform(running, stele.ConsumerConfig{Group: "invoicing", Topics: []string{"orders"}},
				func(ctx context.Context, tx *stele.Tx, r stele.ConsumerRecord) error {
					return tx.Produce(ctx, "invoices", r.Record)
				})
		}()
		for _, name := range []string{"invoices", "audit"} {
			eventually(ctx, t, name, func() bool { return len(readAll(ctx, t, n, name)) >= len(want) })
			require.ElementsMatch(t, want, readAll(ctx, t, c.Node(1), name))
		}
		stop()
		require.ErrorIs(t, <-done, context.Canceled)

		require.NoError(t, n.Close(ctx))
		require.ErrorIs(t, errOf(reader.Fetch(ctx, 1)), stele.ErrClosed)
		require.ErrorIs(t, errOf(n.ListTopics(ctx)), stele.ErrClosed)
	})
}

func TestClientManagesTopics(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, c *topictest.Cluster) {
		events := make(chan string, 10)
		n, member := c.Connect(func(cfg *stele.ClientConfig) {
			cfg.Events.TopicCreated = func(t stele.Topic) { events <- "created " + t.Name }
			cfg.Events.TopicDeleted = func(t stele.Topic) { events <- "deleted " + t.Name }
			cfg.Events.ReplicaFailed = func(stele.ReplicaFailure) { events <- "failed" }
			cfg.Validate = func(_ context.Context, _ string, r stele.Record) error {
				if string(r.Value) == "bad" {
					return errors.New("bad")
				}
				return nil
			}
		}), c.Node(0)
		same := func() {
			t.Helper()
			require.Equal(t, must(member.ListTopics(ctx)), must(n.ListTopics(ctx)))
		}

		must(member.CreateTopic(ctx, "a", stele.TopicConfig{}))
		require.Equal(t, "created a", <-events)
		must(n.AddPartitions(ctx, "a", 3))
		must(n.SetRetention(ctx, "a", stele.Retention{Age: time.Hour}))
		same()
		p := must(n.NewProducer(stele.ProducerConfig{}))
		require.ErrorAs(t, errOf(p.Produce(ctx, "a", record("bad"))), new(*stele.ValidationError))
		must(p.ProduceTo(ctx, "a", 0, record(1), record(2)))
		require.NoError(t, n.DeleteRecords(ctx, stele.TopicPartition{Topic: "a"}, 1))

		require.NoError(t, n.DeleteTopic(ctx, "a", stele.WithGrace(time.Hour)))
		require.ErrorAs(t, errOf(n.Offsets(ctx, "a")), new(*stele.TopicRetiredError))
		must(n.UndeleteTopic(ctx, "a"))
		require.Equal(t, []string{"2"}, readAll(ctx, t, n, "a"))

		// The name is reused while the client is away.
		reader := must(n.NewReader(ctx, stele.TopicPartition{Topic: "a"}, stele.FromEnd()))
		c.CutClient(n)
		require.NoError(t, member.DeleteTopic(ctx, "a"))
		must(member.CreateTopic(ctx, "a", stele.TopicConfig{}))
		c.Heal()
		require.ErrorIs(t, errOf(reader.Fetch(ctx, 1)), stele.ErrTopicDeleted)
		require.Equal(t, []string{"deleted a", "created a"}, []string{<-events, <-events})
		require.Equal(t, produce(ctx, t, n, "a", 0, 2), readAll(ctx, t, member, "a"))
		same()

		require.NoError(t, n.DeleteTopic(ctx, "a"))
		require.ErrorIs(t, errOf(n.DescribeTopic(ctx, "a")), stele.ErrTopicNotFound)
		same()
	})
}

// Every method of Node is called on a client, with arguments that a member would accept or
// reject with another error.
func TestWhatNeedsAMember(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, c *topictest.Cluster) {
		n := c.Connect()
		var refused []string
		for method, call := range reflect.ValueOf(n).Methods() {
			if method.Name == "Close" || method.Name == "Shutdown" || method.Name == "Abort" {
				continue
			}
			ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
			var args []reflect.Value
			for i := range call.Type().NumIn() {
				switch in := call.Type().In(i); {
				case in == reflect.TypeFor[context.Context]():
					args = append(args, reflect.ValueOf(ctx))
				case in == reflect.TypeFor[string]():
					args = append(args, reflect.ValueOf("node-1"))
				case !call.Type().IsVariadic() || i < call.Type().NumIn()-1:
					args = append(args, reflect.Zero(in))
				}
			}
			for _, result := range call.Call(args) {
				err, _ := result.Interface().(error)
				require.NotErrorIs(t, err, context.DeadlineExceeded, method.Name)
				if e, ok := errors.AsType[*stele.MemberOnlyError](err); ok {
					require.Equal(t, "Node."+method.Name, e.Call)
					require.Equal(t, stele.OutcomeRefused, stele.OutcomeOf(err))
					refused = append(refused, method.Name)
				}
			}
			cancel()
		}
		require.Equal(t, strings.Fields(`Accept AcceptTo Bootstrap Decommission EndHold FlushIngress Forget MoveReplica PlanDecommission
			PlanStop Promote Quarantine ReadQuarantined ReclaimQuarantined RestoreQuarantined TransferLeadership`), refused)
		require.ErrorAs(t, kafka.Serve(ctx, n, make(idleListener), kafka.Config{}), new(*stele.MemberOnlyError))

		mine, theirs := must(n.DescribeCluster(ctx)), must(c.Node(0).DescribeCluster(ctx))
		require.Equal(t, theirs.ID, mine.ID)
		require.Equal(t, theirs.Leader, mine.Leader)
		require.Len(t, mine.Members, 3)
		require.False(t, slices.ContainsFunc(mine.Members, func(m stele.Member) bool { return m.Seat != stele.SeatVoter }))
	})
}

// idleListener accepts nothing until it is closed.
type idleListener chan struct{}

func (l idleListener) Accept() (net.Conn, error) { <-l; return nil, net.ErrClosed }
func (l idleListener) Close() error              { close(l); return nil }
func (l idleListener) Addr() net.Addr            { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 9092} }
