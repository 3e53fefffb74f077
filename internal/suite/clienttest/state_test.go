//go:build integration

package clienttest

import (
	"bytes"
	"context"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/state"
	"github.com/stelelog/stele/topic/topictest"
)

func TestDeduplicationAcrossClients(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, c *topictest.Cluster) {
		ids := []string{"a", "b", "c", "d", "e", "f"}
		send := func(n *stele.Node, wantDuplicate bool) (positions []stele.Position) {
			p := must(n.NewProducer(stele.ProducerConfig{}))
			for _, id := range ids {
				at, duplicate, err := p.ProduceOnce(ctx, "payments", id, record(id))
				require.NoError(t, err)
				require.Equal(t, wantDuplicate, duplicate, id)
				positions = append(positions, at)
			}
			return positions
		}
		first, second := c.Connect(), c.Connect()
		must(first.CreateTopic(ctx, "payments", stele.TopicConfig{Partitions: 2, DeduplicationWindow: time.Hour}))
		want := send(first, false)
		first.Abort()
		must(second.AddPartitions(ctx, "payments", 5))
		c.Kill(c.Leader("payments", 0))
		require.Equal(t, want, send(second, true))
		require.ElementsMatch(t, ids, readAll(ctx, t, second, "payments"))
	})
}

// A text is a state machine that appends its commands.
type text struct{ b []byte }

func (m *text) Apply(e state.Entry) (int, error) {
	m.b = append(m.b, e.Command...)
	return len(m.b), nil
}
func (m *text) Snapshot() (io.WriterTo, error)  { return bytes.NewReader(bytes.Clone(m.b)), nil }
func (m *text) Restore(r io.Reader) (err error) { m.b, err = io.ReadAll(r); return err }

func TestStateMachineOnClients(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, c *topictest.Cluster) {
		n := c.Connect()
		first := must(state.Open(ctx, n, "text", new(text), state.Config{}))
		for i, command := range []string{"a", "b", "c"} {
			require.Equal(t, i+1, must(first.Propose(ctx, []byte(command))))
			require.NoError(t, first.Snapshot(ctx))
		}
		n.Abort()

		m := new(text)
		second := must(state.Open(ctx, c.Connect(), "text", m, state.Config{}))
		defer second.Close(ctx)
		c.Kill(0)
		require.Equal(t, 4, must(second.Propose(ctx, []byte("d"))))
		require.NoError(t, second.Read(ctx, func() { require.Equal(t, "abcd", string(m.b)) }))
	})
}

// What one client stores, holds and schedules takes effect for another after it has frozen
// and a member has died.
func TestStoresOutliveAClient(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, c *topictest.Cluster) {
		first, second := c.Connect(), c.Connect()
		must(first.CreateTopic(ctx, "unpaid", stele.TopicConfig{}))
		revision := must(must(kv.Open(ctx, first, "config", kv.Config{})).Create(ctx, "limit", []byte("10")))
		held := must(must(lease.Open(ctx, first, "jobs", lease.Config{})).Acquire(ctx, "billing", lease.Options{}))
		due := time.Now().Add(20 * time.Second)
		require.NoError(t, must(schedule.Open(ctx, first, "reminders", schedule.Config{})).Add(ctx,
			schedule.Item{ID: "1", Topic: "unpaid", At: due, Record: record(1)},
			schedule.Item{ID: "2", Topic: "unpaid", After: time.Hour, Record: record(2)}))
		c.CutClient(first)
		c.Kill(0)

		store := must(kv.Open(ctx, second, "config", kv.Config{}))
		must(store.Update(ctx, "limit", []byte("20"), revision))
		require.ErrorIs(t, errOf(store.Update(ctx, "limit", []byte("30"), revision)), kv.ErrConflict)
		for change, err := range store.Watch(ctx, "", revision) {
			require.NoError(t, err)
			require.Equal(t, "20", string(change.Events[0].Value))
			break
		}

		next := must(must(lease.Open(ctx, second, "jobs", lease.Config{})).Acquire(ctx, "billing", lease.Options{}))
		require.ErrorIs(t, context.Cause(held.Context()), lease.ErrLost)
		require.Greater(t, next.Token(), held.Token())

		require.True(t, must(must(schedule.Open(ctx, second, "reminders", schedule.Config{})).Cancel(ctx, "2")))
		must(must(second.NewReader(ctx, stele.TopicPartition{Topic: "unpaid"}, stele.FromStart())).Fetch(ctx, 1))
		require.False(t, time.Now().Before(due))
		require.Equal(t, []string{"1"}, readAll(ctx, t, second, "unpaid"))
	})
}
