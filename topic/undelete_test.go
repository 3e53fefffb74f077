package topic_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/partition"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/record"
)

// setClock is a clock that can be set.
type setClock struct {
	clock.Clock
	by *atomic.Int64
}

func (c setClock) Now() time.Time { return c.Clock.Now().Add(time.Duration(c.by.Load())) }

// newUndeletes starts a cluster that supports undeleting, with settable clocks.
func newUndeletes(t *testing.T, n int, seed uint64) (*rig.Cluster, map[raftlog.NodeID]*atomic.Int64) {
	clocks := map[raftlog.NodeID]*atomic.Int64{}
	for i := 1; i <= n; i++ {
		clocks[raftlog.NodeID(i)] = new(atomic.Int64)
	}
	c := rig.StartForMoves(t, n, seed, func(cfg *topic.Config) { cfg.Clock = setClock{clock.System(), clocks[cfg.Node]} })
	c.WaitCaughtUp()
	return c, clocks
}

// batchOf returns a batch of producer 77 with the given sequence.
func batchOf(n *rig.Node, t *testing.T, top metastore.Topic, first int, value string) (storage.Offset, error) {
	info := batch.Info{Incarnation: top.Incarnation, Producer: topic.ProducerBatch{ID: 77, First: topic.Sequence(first)}}
	response, err := n.Topics.HandleCall(t.Context(), 99, "topic.produce", topic.EncodeProduce(top.Incarnation, 0, rig.Encode(info, time.Now(), rig.Record(value))))
	require.NoError(t, err)
	return topic.DecodeProduced(response)
}

// describeOn returns a topic as seen by a node.
func describeOn(n *rig.Node, t *testing.T, name string) metastore.Topic {
	t.Helper()
	top, err := n.Topics.DescribeTopic(t.Context(), name)
	require.NoError(t, err)
	return top
}

// A topic is soft-deleted and undeleted twice under load. In between, no node serves it and its
// name stays taken. Afterwards its incarnation, records, offsets and producer state are
// unchanged.
//
// Property: I11, I1, I3, P1, P2, P4, P6, C6
func TestDeleteAndUndelete(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, _ := newUndeletes(t, 3, 1)
		top := c.Create("orders", 1)
		var want []string
		first, err := batchOf(c.Leader("orders", 0), t, top, 0, "once")
		require.NoError(t, err)
		want = append(want, "once")
		for round := range 2 {
			var mu sync.Mutex
			var last time.Time
			var work sync.WaitGroup
			got := map[storage.Offset]string{}
			for _, n := range c.Running() {
				p := rig.NewProducer(t, n, topic.ProducerConfig{})
				work.Go(func() {
					for i := 0; i < 10_000; i++ {
						value := fmt.Sprint(round, " ", n.ID, " ", i)
						at, err := p.Produce(t.Context(), "orders", rig.Record(value))
						mu.Lock()
						if err == nil {
							got[at[0].Offset], last = value, time.Now()
							mu.Unlock()
							continue
						}
						mu.Unlock()
						require.NoError(t, outcomes(err))
						require.NotErrorIs(t, err, raftlog.ErrOutcomeUnknown)
						_, err = p.Produce(t.Context(), "orders", rig.Record("refused"))
						var retired *metastore.TopicRetiredError
						require.ErrorAs(t, err, &retired)
						require.Equal(t, raftlog.OutcomeRefused, raftlog.OutcomeOf(err))
						return
					}
				})
			}
			reader, err := c.Node(1).Topics.NewReader(t.Context(), rig.At("orders", 0), topic.FromStart())
			require.NoError(t, err)
			rig.Pass(200 * time.Millisecond)
			by := c.Running()[round]
			began := time.Now()
			require.NoError(t, by.Topics.DeleteTopic(t.Context(), "orders", topic.WithGrace(time.Minute)))
			deleted := time.Now()
			work.Wait()
			require.False(t, last.After(deleted), "acknowledged %v after the deletion", last.Sub(deleted))
			for len(got) > 0 {
				value, ok := got[storage.Offset(len(want))]
				require.True(t, ok, "no gap")
				delete(got, storage.Offset(len(want)))
				want = append(want, value)
			}
			var ended error
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			defer cancel()
			for _, ended = range reader.Records(ctx) {
				if ended != nil {
					break
				}
			}
			require.ErrorIs(t, ended, topic.ErrTopicDeleted)
			next := reader.Offset()

			if round == 1 {
				c.CrashAll(simfs.Strict, 1, 2, 3)
				c.StartAll()
			}
			for _, n := range c.Running() {
				rig.Settle(t, "it has caught up", n.Meta.AppliedCaughtUp)
				shown := describeOn(n, t, "orders")
				require.Equal(t, metastore.TopicRetired, shown.State)
				require.Equal(t, top.Incarnation, shown.Incarnation)
				require.Less(t, began.Sub(shown.Deletion.At.Time()).Abs(), time.Second)
				require.Equal(t, time.Minute, shown.Deletion.Until.Time().Sub(shown.Deletion.At.Time()))
				listed, err := n.Topics.ListTopics(t.Context())
				require.NoError(t, err)
				require.Equal(t, []metastore.Topic{shown}, listed)
				var retired *metastore.TopicRetiredError
				_, err = n.Topics.NewReader(t.Context(), rig.At("orders", 0), topic.FromStart())
				require.ErrorAs(t, err, &retired)
				_, err = n.Topics.CreateTopic(t.Context(), "ORDERS", metastore.TopicConfig{})
				require.ErrorAs(t, err, &retired)
				require.Equal(t, shown.Deletion.Until, retired.Until)
			}
			l := c.Leader("orders", 0)
			_, err = batchOf(l, t, top, 0, "once")
			require.ErrorIs(t, err, topic.ErrTopicDeleted)
			response, err := l.Topics.HandleCall(t.Context(), 99, "topic.fetch", topic.EncodeFetch(top.Incarnation, 0, 0))
			require.NoError(t, err)
			_, err = topic.DecodeFetched(response)
			require.ErrorIs(t, err, topic.ErrTopicDeleted)

			rig.Pass(20 * time.Second)
			back, err := c.Running()[2-round].Topics.UndeleteTopic(t.Context(), "orders")
			require.NoError(t, err)
			require.Equal(t, metastore.TopicActive, back.State)
			require.Equal(t, top.Incarnation, back.Incarnation)
			require.Equal(t, metastore.Deletion{Number: uint64(round + 1)}, back.Deletion)
			again, err := c.Running()[round].Topics.UndeleteTopic(t.Context(), "orders")
			require.NoError(t, err, "once more changes nothing")
			require.Equal(t, back, again)
			for _, n := range c.Running() {
				rig.Settle(t, "it shows", func() bool {
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					defer cancel()
					r, err := n.Topics.NewReader(ctx, rig.At("orders", 0), topic.FromEnd())
					if err == nil {
						r.Close()
					}
					return err == nil
				})
				require.Equal(t, want, n.Dump("orders", 0))
				ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
				at, err := rig.NewProducer(t, n, topic.ProducerConfig{}).Produce(ctx, "orders", rig.Record("more"))
				cancel()
				require.NoError(t, err)
				require.Equal(t, storage.Offset(len(want)), at[0].Offset)
				want = append(want, "more")
			}
			r, err := c.Node(1).Topics.NewReader(t.Context(), rig.At("orders", 0), topic.FromOffset(next))
			require.NoError(t, err)
			r.Close()
			rig.Settle(t, "all take records", func() bool {
				offset, err := batchOf(c.Leader("orders", 0), t, top, 0, "once")
				return err == nil && offset == first
			})
			require.Len(t, c.Node(1).Dump("orders", 0), len(want), "it was a repetition")
		}
	})
}

// A leader that misses a deletion is stopped by its log. One that misses an undelete returns a
// retryable error, not ErrTopicDeleted.
//
// Property: I11, C4
func TestALeaderThatMissesADeletionWithAGrace(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, _ := newUndeletes(t, 3, 1)
		top := c.Create("orders", 1)
		deaf := c.Leader("orders", 0)
		others := slices.DeleteFunc(c.Running(), func(n *rig.Node) bool { return n == deaf })
		_, err := batchOf(deaf, t, top, 0, "x")
		require.NoError(t, err)
		busy := func(name string) (release func()) {
			blocked := make(chan struct{})
			for _, disk := range c.Disks {
				disk.SetHook(func(op simfs.Op) error {
					if strings.Contains(op.Path, name+"@") {
						<-blocked
					}
					return nil
				})
			}
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			defer cancel()
			_, err := others[0].Topics.CreateTopic(ctx, name, metastore.TopicConfig{})
			require.ErrorIs(t, err, context.DeadlineExceeded)
			return sync.OnceFunc(func() { close(blocked) })
		}
		release := busy("one")
		defer release()
		require.NoError(t, others[0].Topics.DeleteTopic(t.Context(), "orders", topic.WithGrace(time.Minute)))
		_, err = batchOf(deaf, t, top, 1, "y")
		require.ErrorIs(t, err, topic.ErrRetired)
		release()
		rig.Settle(t, "it knows", func() bool {
			_, err = batchOf(deaf, t, top, 1, "y")
			return errors.Is(err, topic.ErrTopicDeleted)
		})

		release = busy("two")
		defer release()
		_, err = others[0].Topics.UndeleteTopic(t.Context(), "orders")
		require.NoError(t, err)
		_, err = batchOf(deaf, t, top, 1, "y")
		require.ErrorIs(t, err, request.ErrUndeleting)
		require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(err))
		p := rig.NewProducer(t, others[1], topic.ProducerConfig{})
		produced := make(chan error, 1)
		go func() {
			_, err := p.Produce(t.Context(), "orders", rig.Record("waits"))
			produced <- err
		}()
		rig.Pass(time.Second)
		release()
		require.NoError(t, <-produced)
		require.Equal(t, []string{"x", "waits"}, others[0].Dump("orders", 0))
	})
}

// A node that is down during a deletion and undelete keeps its replica. One that is down during
// a purge and recreation does not serve its old data.
//
// Property: I4, I5, C7, M4
func TestANodeMissesWhatBecameOfADeletion(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, _ := newUndeletes(t, 3, 1)
		kept, lost := c.Create("kept", 1), c.Create("lost", 1)
		send := func(n *rig.Node, name, value string) {
			_, err := rig.NewProducer(t, n, topic.ProducerConfig{}).Produce(t.Context(), name, rig.Record(value))
			require.NoError(t, err)
		}
		for _, name := range []string{"kept", "lost"} {
			send(c.Node(1), name, "old")
		}
		c.Crash(3, simfs.Strict)
		n := c.Node(1)
		for _, name := range []string{"kept", "lost"} {
			require.NoError(t, n.Topics.DeleteTopic(t.Context(), name, topic.WithGrace(30*time.Second)))
		}
		_, err := n.Topics.UndeleteTopic(t.Context(), "kept")
		require.NoError(t, err)
		send(n, "kept", "new")
		rig.Pass(50 * time.Second)
		_, err = n.Topics.UndeleteTopic(t.Context(), "lost")
		require.ErrorIs(t, err, metastore.ErrTopicNotFound)
		again := c.Create("lost", 1)
		require.NotEqual(t, lost.Incarnation, again.Incarnation)
		send(n, "lost", "young")

		c.Start(3)
		require.Equal(t, []string{"old", "new"}, c.Node(3).Dump("kept", 0))
		require.Equal(t, []string{"young"}, c.Node(3).Dump("lost", 0))
		rig.Settle(t, "what it had of it is gone", func() bool { return isClean(c.Node(3)) && len(dirsOf(c.Node(3))) == 2 })
		require.Equal(t, kept.Incarnation, describeOn(c.Node(3), t, "kept").Incarnation)

		// The node is down at the deletion and returns during the grace period.
		c.Crash(3, simfs.Strict)
		require.NoError(t, n.Topics.DeleteTopic(t.Context(), "kept", topic.WithGrace(time.Minute)))
		c.Start(3)
		rig.Settle(t, "it holds it", func() bool { return c.Node(3).Group(kept.Incarnation, 0) != nil })
		rig.Pass(5 * time.Second)
		require.True(t, isClean(c.Node(3)))
		_, err = c.Node(3).Topics.UndeleteTopic(t.Context(), "kept")
		require.NoError(t, err)
		require.Equal(t, []string{"old", "new"}, c.Node(3).Dump("kept", 0))
	})
}

// A leader whose clock is wrong purges neither early nor late, and deletes by the cluster's time.
//
// Property: S9, X1, I11, P9
func TestAGraceEndsByAClockThatIsRight(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, clocks := newUndeletes(t, 3, 1)
		top := c.Create("orders", 1)
		c.Create("other", 1)
		leads := func() *rig.Node {
			for _, n := range c.Running() {
				if leader, _ := n.Meta.Leader(); leader == n.ID {
					return n
				}
			}
			return nil
		}
		l := leads()
		other := c.Running()[int(l.ID)%3]
		require.NoError(t, other.Topics.DeleteTopic(t.Context(), "orders", topic.WithGrace(time.Minute)))
		until := describeOn(other, t, "orders").Deletion.Until.Time()
		clocks[l.ID].Store(int64(2 * time.Hour))
		rig.Pass(30 * time.Second)
		require.Equal(t, l, leads())
		require.Equal(t, metastore.TopicRetired, describeOn(other, t, "orders").State)
		c.Create("third", 1)
		require.NoError(t, l.Topics.DeleteTopic(t.Context(), "third", topic.WithGrace(time.Second)))
		require.WithinDuration(t, time.Now(), describeOn(l, t, "third").Deletion.At.Time(), time.Second)

		clocks[l.ID].Store(-int64(2 * time.Hour))
		rig.Pass(time.Until(until) + 20*time.Second)
		require.Equal(t, l, leads())
		_, err := l.Meta.Topic("orders")
		require.ErrorIs(t, err, metastore.ErrTopicNotFound)
		clocks[l.ID].Store(0)

		// A leader with a correct clock purges on time.
		require.NoError(t, other.Topics.DeleteTopic(t.Context(), "other", topic.WithGrace(20*time.Second)))
		require.NoError(t, other.Topics.DeleteTopic(t.Context(), "other", topic.WithGrace(40*time.Second)), "the later end counts")
		require.NoError(t, l.Topics.DeleteTopic(t.Context(), "other", topic.WithGrace(time.Second)))
		until = describeOn(other, t, "other").Deletion.Until.Time()
		require.Greater(t, time.Until(until), 35*time.Second)
		rig.Pass(time.Until(until) - time.Second)
		require.Equal(t, metastore.TopicRetired, describeOn(l, t, "other").State)
		rig.Pass(20 * time.Second)
		_, err = other.Topics.DescribeTopic(t.Context(), "other")
		require.ErrorIs(t, err, metastore.ErrTopicNotFound)
		_, err = other.Topics.UndeleteTopic(t.Context(), "other")
		require.ErrorIs(t, err, metastore.ErrTopicNotFound)
		for _, n := range c.Running() {
			rig.Settle(t, "the files are gone", func() bool { return isClean(n) })
			require.Empty(t, dirsOf(n))
		}
		_ = top
	})
}

// Undeletes from all nodes race with the end of the grace period. Each topic ends up intact or
// gone, as its call reported.
//
// Property: I11, X1
func TestUndeleteAgainstPurge(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, _ := newUndeletes(t, 3, 1)
		const topics = 24
		name := func(i int) string { return fmt.Sprintf("topic-%02d", i) }
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
		for i := range topics {
			c.Create(name(i), 1)
			_, err := p.Produce(t.Context(), name(i), rig.Record("kept"))
			require.NoError(t, err)
		}
		var work sync.WaitGroup
		var back, gone atomic.Int64
		for i := range topics {
			require.NoError(t, c.Node(1).Topics.DeleteTopic(t.Context(), name(i), topic.WithGrace(10*time.Second)))
		}
		until := time.Now().Add(10 * time.Second)
		for i := range topics {
			work.Go(func() {
				rig.Pass(time.Until(until) + time.Duration(i)*620*time.Millisecond)
				var calls sync.WaitGroup
				for _, n := range c.Running() {
					calls.Go(func() {
						_, err := n.Topics.UndeleteTopic(t.Context(), name(i))
						switch {
						case err == nil:
							back.Add(1)
							_, err = rig.NewProducer(t, n, topic.ProducerConfig{}).Produce(t.Context(), name(i), rig.Record("more"))
							require.NoError(t, err)
						case errors.Is(err, topic.ErrTopicDeleted), errors.Is(err, metastore.ErrTopicNotFound):
							require.Equal(t, raftlog.OutcomeRefused, raftlog.OutcomeOf(err))
							gone.Add(1)
						default:
							require.NoError(t, err)
						}
					})
				}
				calls.Wait()
			})
		}
		work.Wait()
		rig.Pass(20 * time.Second)
		require.EqualValues(t, 3*topics, back.Load()+gone.Load())
		require.Positive(t, back.Load())
		require.Positive(t, gone.Load())
		t.Log("brought back:", back.Load()/3, "gone:", gone.Load()/3)
		lives := 0
		for i := range topics {
			if _, err := c.Node(1).Meta.Topic(name(i)); err == nil {
				require.Equal(t, []string{"kept", "more", "more", "more"}, c.Node(2).Dump(name(i), 0))
				lives++
			}
		}
		require.EqualValues(t, 3*lives, back.Load(), "all nodes were told the same")
	})
}

// Draining a follower or leader moves the replicas of a soft-deleted topic, which is intact
// after an undelete.
//
// Property: D1, M1, M4
func TestANodeIsEmptiedOfATopicInItsGrace(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, _ := newUndeletes(t, 4, 1)
		top := c.Create("orders", 2)
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
		var want [2][]string
		for i := range 40 {
			value := fmt.Sprint(i, strings.Repeat("x", 20_000))
			_, err := p.ProduceTo(t.Context(), "orders", uint32(i%2), rig.Record(value))
			require.NoError(t, err)
			want[i%2] = append(want[i%2], value)
		}
		require.NoError(t, c.Node(2).Topics.DeleteTopic(t.Context(), "orders", topic.WithGrace(5*time.Minute)))
		leaving := c.Leader("orders", 0).ID
		c.Depart(leaving, metastore.Drains)
		rig.Settle(t, "it is empty", func() bool {
			replicas, _, err := c.Node(leaving).Meta.Load(leaving)
			return err == nil && replicas == 0
		})
		for i := range want {
			c.AwaitConf(t, top, uint32(i))
			require.NotContains(t, c.On("orders", uint32(i)), leaving)
		}
		require.Equal(t, metastore.TopicRetired, describeOn(c.Node(2), t, "orders").State)
		c.Crash(leaving, simfs.Strict)
		_, err := c.Running()[0].Topics.UndeleteTopic(t.Context(), "orders")
		require.NoError(t, err)
		for i := range want {
			for _, n := range c.Running() {
				require.Equal(t, want[i], n.Dump("orders", uint32(i)))
			}
		}
		_, err = rig.NewProducer(t, c.Running()[0], topic.ProducerConfig{}).ProduceTo(t.Context(), "orders", 0, rig.Record("more"))
		require.NoError(t, err)
	})
}

// One of two partitions has no quorum, so deletion and undelete have unknown outcomes and
// writes fail. Both finish when the quorum returns, and delayed requests change nothing.
//
// Property: I11, P9
func TestUndeleteWithoutAQuorum(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, _ := newUndeletes(t, 5, 1)
		var top metastore.Topic
		var down []raftlog.NodeID
		for i := 0; down == nil; i++ {
			top = c.Create(fmt.Sprint("orders-", i), 2)
			a, b := c.On(top.Name, 0), c.On(top.Name, 1)
			for x := range a {
				for _, y := range a[x+1:] {
					if !slices.Contains(b, a[x]) || !slices.Contains(b, y) {
						down = []raftlog.NodeID{a[x], y}
					}
				}
			}
		}
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
		for part := range uint32(2) {
			_, err := p.ProduceTo(t.Context(), top.Name, part, rig.Record("old"))
			require.NoError(t, err)
		}
		c.CrashAll(simfs.Strict, down...)
		n := c.Running()[0]
		rig.Settle(t, "the metadata have a leader", func() bool { leader, _ := n.Meta.Leader(); return c.Node(leader) != nil })
		within := func(d time.Duration) context.Context {
			ctx, cancel := context.WithTimeout(t.Context(), d)
			t.Cleanup(cancel)
			return ctx
		}
		err := n.Topics.DeleteTopic(within(20*time.Second), top.Name, topic.WithGrace(5*time.Minute))
		require.ErrorIs(t, err, raftlog.ErrOutcomeUnknown)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, metastore.TopicRetiring, describeOn(n, t, top.Name).State)
		_, err = n.Topics.UndeleteTopic(within(5*time.Second), top.Name)
		require.ErrorIs(t, err, raftlog.ErrOutcomeUnknown)
		require.Equal(t, metastore.TopicRestoring, describeOn(n, t, top.Name).State)
		_, err = rig.NewProducer(t, n, topic.ProducerConfig{}).ProduceTo(t.Context(), top.Name, 1, rig.Record("early"))
		require.ErrorIs(t, err, metastore.ErrTopicRestoring)
		require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(err))
		_, err = n.Topics.CreateTopic(t.Context(), top.Name, metastore.TopicConfig{})
		require.ErrorIs(t, err, metastore.ErrTopicExists)

		c.StartAll()
		rig.Settle(t, "it is back", func() bool { return describeOn(n, t, top.Name).State == metastore.TopicActive })
		rig.Pass(20 * time.Second)
		for part := range uint32(2) {
			l := c.Leader(top.Name, part)
			late, err := l.Topics.HandleCall(t.Context(), 99, "topic.close", topic.EncodeClose(top.Incarnation, part, record.KindRetire, 1))
			require.NoError(t, err)
			require.ErrorIs(t, topic.DecodeResponse(late), partition.ErrSuperseded)
			_, err = rig.NewProducer(t, n, topic.ProducerConfig{}).ProduceTo(t.Context(), top.Name, part, rig.Record("new"))
			require.NoError(t, err)
			require.Equal(t, []string{"old", "new"}, n.Dump(top.Name, part))
		}

		// A topic that cannot be undeleted without a quorum can still be deleted permanently.
		require.NoError(t, n.Topics.DeleteTopic(t.Context(), top.Name, topic.WithGrace(5*time.Minute)))
		require.NoError(t, n.Topics.DeleteTopic(t.Context(), top.Name))
		_, err = n.Topics.DescribeTopic(t.Context(), top.Name)
		require.ErrorIs(t, err, metastore.ErrTopicNotFound)
	})
}

// A grace period that is out of range is refused without effect.
//
// Property: P9
func TestInvalidGrace(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.StartForMoves(t, 1, 1, func(cfg *topic.Config) { cfg.DeleteGrace = 10 * time.Second })
		c.Create("orders", 1)
		n := c.Node(1)
		for _, grace := range []time.Duration{-1, time.Second - 1, metastore.MaxDeleteGrace + 1} {
			err := n.Topics.DeleteTopic(t.Context(), "orders", topic.WithGrace(grace))
			var invalid *metastore.InvalidError
			require.ErrorAs(t, err, &invalid)
			require.Equal(t, "DeleteGrace", invalid.Field)
		}
		require.Equal(t, metastore.TopicActive, describeOn(n, t, "orders").State)
		require.NoError(t, n.Topics.DeleteTopic(t.Context(), "orders"), "with that of Config")
		require.Equal(t, 10*time.Second, describeOn(n, t, "orders").Deletion.Until.Time().Sub(describeOn(n, t, "orders").Deletion.At.Time()))
		require.NoError(t, n.Topics.DeleteTopic(t.Context(), "orders", topic.WithGrace(0)))
		require.ErrorIs(t, n.Topics.DeleteTopic(t.Context(), "orders"), metastore.ErrTopicNotFound)
	})
	for _, grace := range []time.Duration{-1, time.Millisecond, metastore.MaxDeleteGrace + 1} {
		_, err := topic.Open(topic.Config{DeleteGrace: grace})
		require.Error(t, err)
	}
}

// All nodes delete, undelete and write while requests are lost and nodes lose power. Nothing is
// acknowledged between a deletion and the next undelete. In the end the topic has each
// acknowledged record once, in order.
//
// Property: I11, P1, P4, P6, P7, P9, R11
func TestUndeleteUnderFaults(t *testing.T) {
	for seed := range runs(3) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) { deletionsInTrouble(t, seed) })
		})
	}
}

func deletionsInTrouble(t *testing.T, seed uint64) {
	c, _ := newUndeletes(t, 3, seed)
	c.SetLoss(0.02)
	top := c.Create("orders", 1)
	rng := rand.New(rand.NewPCG(seed, 11))
	ctx, stop := context.WithCancel(t.Context())
	var (
		mu     sync.Mutex
		acked  = map[storage.Offset]string{}
		closed bool // a deletion returned, and no undelete has begun
		work   sync.WaitGroup
	)
	load := func(n *rig.Node) {
		p, err := n.Topics.NewProducer(topic.ProducerConfig{})
		require.NoError(t, err)
		work.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				value := fmt.Sprint(n.ID, "/", time.Now().UnixMilli(), "/", i)
				// Do not use ctx: a canceled record could be appended while the logs are
				// compared.
				at, err := p.Produce(t.Context(), "orders", rig.Record(value))
				if errors.Is(err, raftlog.ErrClosed) {
					return
				}
				mu.Lock()
				if err == nil {
					require.False(t, closed, "%q was acknowledged at %v", value, at)
					require.NotContains(t, acked, at[0].Offset)
					acked[at[0].Offset] = value
				} else {
					require.NoError(t, outcomes(err))
				}
				mu.Unlock()
				rig.Pass(time.Duration(5+len(value)%7) * time.Millisecond)
			}
		})
	}
	for _, n := range c.Running() {
		load(n)
	}
	// An undelete with an unknown outcome may take effect at any time until a later deletion.
	var doubt uint64
	number := func() (highest uint64) {
		for _, n := range c.Running() {
			for _, top := range n.Meta.Topics() {
				highest = max(highest, top.Deletion.Number)
			}
		}
		return highest
	}
	var deleted, back int
	for range 14 {
		rig.Pass(time.Duration(100+rng.IntN(900)) * time.Millisecond)
		n := c.Running()[rng.IntN(len(c.Running()))]
		call, cancel := context.WithTimeout(ctx, time.Duration(200+rng.IntN(6000))*time.Millisecond)
		switch rng.IntN(8) {
		case 0, 1, 2:
			if err := n.Topics.DeleteTopic(call, "orders", topic.WithGrace(10*time.Minute)); err == nil {
				mu.Lock()
				closed = n.Meta.Topics()[0].State == metastore.TopicRetired && number() > doubt
				mu.Unlock()
				deleted++
			} else {
				require.NoError(t, outcomes(err))
			}
		case 3, 4, 5:
			mu.Lock()
			closed = false
			mu.Unlock()
			if _, err := n.Topics.UndeleteTopic(call, "orders"); err == nil {
				back++
			} else {
				require.NoError(t, outcomes(err))
				doubt = number()
			}
		default:
			c.Crash(n.ID, []simfs.Survival{simfs.Kill, simfs.Strict, simfs.Random}[rng.IntN(3)])
			rig.Pass(time.Duration(rng.IntN(1500)) * time.Millisecond)
			load(c.Start(n.ID))
		}
		cancel()
	}
	c.SetLoss(0)
	mu.Lock()
	closed = false
	mu.Unlock()
	rig.Settle(t, "it is back", func() bool {
		got, err := c.Node(1).Topics.UndeleteTopic(t.Context(), "orders")
		return err == nil && got.Incarnation == top.Incarnation
	})
	_, err := rig.NewProducer(t, c.Node(2), topic.ProducerConfig{}).Produce(t.Context(), "orders", rig.Record("last"))
	require.NoError(t, err)
	stop()
	work.Wait()
	t.Log("deleted:", deleted, "brought back:", back, "acknowledged:", len(acked))
	all := c.Node(1).Dump("orders", 0)
	require.Equal(t, all, c.Node(3).Dump("orders", 0))
	seen := map[string]bool{}
	for i, value := range all {
		require.False(t, seen[value], "%q twice", value)
		seen[value] = true
		if want, ok := acked[storage.Offset(i)]; ok {
			require.Equal(t, want, value)
			delete(acked, storage.Offset(i))
		}
	}
	require.Empty(t, acked, "all that was acknowledged is there")
}
