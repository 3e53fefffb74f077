package topic_test

import (
	"github.com/stelelog/stele/topic/internal/partition"
	"github.com/stelelog/stele/topic/internal/request"

	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// setClock is a clock that can be set.
type setClock struct {
	clock.Clock
	by *atomic.Int64
}

func (c setClock) Now() time.Time { return c.Clock.Now().Add(time.Duration(c.by.Load())) }

// newUndeletes starts a cluster that supports undeleting, with settable clocks.
func newUndeletes(t *testing.T, n int, seed uint64) (*cluster, map[raftlog.NodeID]*atomic.Int64) {
	clocks := map[raftlog.NodeID]*atomic.Int64{}
	for i := 1; i <= n; i++ {
		clocks[raftlog.NodeID(i)] = new(atomic.Int64)
	}
	c := newMoves(t, n, seed, func(cfg *topic.Config) { cfg.Clock = setClock{clock.System(), clocks[cfg.Node]} })
	c.upgradeTo(3)
	return c, clocks
}

// batchOf returns a batch of producer 77 with the given sequence.
func (n *node) batchOf(t *testing.T, top metastore.Topic, first int, value string) (storage.Offset, error) {
	info := topic.BatchInfo{Incarnation: top.Incarnation, Producer: topic.ProducerBatch{ID: 77, First: topic.Sequence(first)}}
	response, err := n.topics.HandleCall(t.Context(), 99, "topic.produce", topic.EncodeProduce(top.Incarnation, 0, encode(info, time.Now(), record(value))))
	require.NoError(t, err)
	return topic.DecodeProduced(response)
}

// describe returns a topic as seen by a node.
func (n *node) describe(t *testing.T, name string) metastore.Topic {
	t.Helper()
	top, err := n.topics.DescribeTopic(t.Context(), name)
	require.NoError(t, err)
	return top
}

// A topic is soft-deleted and undeleted twice under load. In between, no node serves it and its
// name stays taken. Afterwards its incarnation, records, offsets and producer state are
// unchanged.
//
// Property: I11, I1, I3, P1, P2, P4, P6, C6
func TestDeleteAndUndelete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := newUndeletes(t, 3, 1)
		top := c.create("orders", 1)
		var want []string
		first, err := c.leader("orders", 0).batchOf(t, top, 0, "once")
		require.NoError(t, err)
		want = append(want, "once")
		for round := range 2 {
			var mu sync.Mutex
			var last time.Time
			var work sync.WaitGroup
			got := map[storage.Offset]string{}
			for _, n := range c.running() {
				p := producer(t, n, topic.ProducerConfig{})
				work.Go(func() {
					for i := 0; i < 10_000; i++ {
						value := fmt.Sprint(round, " ", n.id, " ", i)
						at, err := p.Produce(t.Context(), "orders", record(value))
						mu.Lock()
						if err == nil {
							got[at[0].Offset], last = value, time.Now()
							mu.Unlock()
							continue
						}
						mu.Unlock()
						require.NoError(t, outcomes(err))
						require.NotErrorIs(t, err, raftlog.ErrOutcomeUnknown)
						_, err = p.Produce(t.Context(), "orders", record("refused"))
						var retired *metastore.TopicRetiredError
						require.ErrorAs(t, err, &retired)
						require.Equal(t, raftlog.OutcomeRefused, raftlog.OutcomeOf(err))
						return
					}
				})
			}
			reader, err := c.node(1).topics.NewReader(t.Context(), at("orders", 0), topic.FromStart())
			require.NoError(t, err)
			pass(200 * time.Millisecond)
			by := c.running()[round]
			began := time.Now()
			require.NoError(t, by.topics.DeleteTopic(t.Context(), "orders", topic.WithGrace(time.Minute)))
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
				c.crashAll(simfs.Strict, 1, 2, 3)
				c.startAll()
			}
			for _, n := range c.running() {
				settle(t, "it has caught up", n.meta.AppliedCaughtUp)
				shown := n.describe(t, "orders")
				require.Equal(t, metastore.TopicRetired, shown.State)
				require.Equal(t, top.Incarnation, shown.Incarnation)
				require.Less(t, began.Sub(shown.Deletion.At.Time()).Abs(), time.Second)
				require.Equal(t, time.Minute, shown.Deletion.Until.Time().Sub(shown.Deletion.At.Time()))
				listed, err := n.topics.ListTopics(t.Context())
				require.NoError(t, err)
				require.Equal(t, []metastore.Topic{shown}, listed)
				var retired *metastore.TopicRetiredError
				_, err = n.topics.NewReader(t.Context(), at("orders", 0), topic.FromStart())
				require.ErrorAs(t, err, &retired)
				_, err = n.topics.CreateTopic(t.Context(), "ORDERS", metastore.TopicConfig{})
				require.ErrorAs(t, err, &retired)
				require.Equal(t, shown.Deletion.Until, retired.Until)
			}
			l := c.leader("orders", 0)
			_, err = l.batchOf(t, top, 0, "once")
			require.ErrorIs(t, err, topic.ErrTopicDeleted)
			response, err := l.topics.HandleCall(t.Context(), 99, "topic.fetch", topic.EncodeFetch(top.Incarnation, 0, 0))
			require.NoError(t, err)
			_, err = topic.DecodeFetched(response)
			require.ErrorIs(t, err, topic.ErrTopicDeleted)

			pass(20 * time.Second)
			back, err := c.running()[2-round].topics.UndeleteTopic(t.Context(), "orders")
			require.NoError(t, err)
			require.Equal(t, metastore.TopicActive, back.State)
			require.Equal(t, top.Incarnation, back.Incarnation)
			require.Equal(t, metastore.Deletion{Number: uint64(round + 1)}, back.Deletion)
			again, err := c.running()[round].topics.UndeleteTopic(t.Context(), "orders")
			require.NoError(t, err, "once more changes nothing")
			require.Equal(t, back, again)
			for _, n := range c.running() {
				settle(t, "it shows", func() bool {
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					defer cancel()
					r, err := n.topics.NewReader(ctx, at("orders", 0), topic.FromEnd())
					if err == nil {
						r.Close()
					}
					return err == nil
				})
				require.Equal(t, want, n.dump("orders", 0))
				ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
				at, err := producer(t, n, topic.ProducerConfig{}).Produce(ctx, "orders", record("more"))
				cancel()
				require.NoError(t, err)
				require.Equal(t, storage.Offset(len(want)), at[0].Offset)
				want = append(want, "more")
			}
			r, err := c.node(1).topics.NewReader(t.Context(), at("orders", 0), topic.FromOffset(next))
			require.NoError(t, err)
			r.Close()
			settle(t, "all take records", func() bool {
				offset, err := c.leader("orders", 0).batchOf(t, top, 0, "once")
				return err == nil && offset == first
			})
			require.Len(t, c.node(1).dump("orders", 0), len(want), "it was a repetition")
		}
	})
}

// A leader that misses a deletion is stopped by its log. One that misses an undelete returns a
// retryable error, not ErrTopicDeleted.
//
// Property: I11, C4
func TestALeaderThatMissesADeletionWithAGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := newUndeletes(t, 3, 1)
		top := c.create("orders", 1)
		deaf := c.leader("orders", 0)
		others := slices.DeleteFunc(c.running(), func(n *node) bool { return n == deaf })
		_, err := deaf.batchOf(t, top, 0, "x")
		require.NoError(t, err)
		busy := func(name string) (release func()) {
			blocked := make(chan struct{})
			for _, disk := range c.disks {
				disk.SetHook(func(op simfs.Op) error {
					if strings.Contains(op.Path, name+"@") {
						<-blocked
					}
					return nil
				})
			}
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			defer cancel()
			_, err := others[0].topics.CreateTopic(ctx, name, metastore.TopicConfig{})
			require.ErrorIs(t, err, context.DeadlineExceeded)
			return sync.OnceFunc(func() { close(blocked) })
		}
		release := busy("one")
		defer release()
		require.NoError(t, others[0].topics.DeleteTopic(t.Context(), "orders", topic.WithGrace(time.Minute)))
		_, err = deaf.batchOf(t, top, 1, "y")
		require.ErrorIs(t, err, topic.ErrRetired)
		release()
		settle(t, "it knows", func() bool {
			_, err = deaf.batchOf(t, top, 1, "y")
			return errors.Is(err, topic.ErrTopicDeleted)
		})

		release = busy("two")
		defer release()
		_, err = others[0].topics.UndeleteTopic(t.Context(), "orders")
		require.NoError(t, err)
		_, err = deaf.batchOf(t, top, 1, "y")
		require.ErrorIs(t, err, request.ErrUndeleting)
		require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(err))
		p := producer(t, others[1], topic.ProducerConfig{})
		produced := make(chan error, 1)
		go func() {
			_, err := p.Produce(t.Context(), "orders", record("waits"))
			produced <- err
		}()
		pass(time.Second)
		release()
		require.NoError(t, <-produced)
		require.Equal(t, []string{"x", "waits"}, others[0].dump("orders", 0))
	})
}

// A node that is down during a deletion and undelete keeps its replica. One that is down during
// a purge and recreation does not serve its old data.
//
// Property: I4, I5, C7, M4
func TestANodeMissesWhatBecameOfADeletion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := newUndeletes(t, 3, 1)
		kept, lost := c.create("kept", 1), c.create("lost", 1)
		send := func(n *node, name, value string) {
			_, err := producer(t, n, topic.ProducerConfig{}).Produce(t.Context(), name, record(value))
			require.NoError(t, err)
		}
		for _, name := range []string{"kept", "lost"} {
			send(c.node(1), name, "old")
		}
		c.crash(3, simfs.Strict)
		n := c.node(1)
		for _, name := range []string{"kept", "lost"} {
			require.NoError(t, n.topics.DeleteTopic(t.Context(), name, topic.WithGrace(30*time.Second)))
		}
		_, err := n.topics.UndeleteTopic(t.Context(), "kept")
		require.NoError(t, err)
		send(n, "kept", "new")
		pass(50 * time.Second)
		_, err = n.topics.UndeleteTopic(t.Context(), "lost")
		require.ErrorIs(t, err, metastore.ErrTopicNotFound)
		again := c.create("lost", 1)
		require.NotEqual(t, lost.Incarnation, again.Incarnation)
		send(n, "lost", "young")

		c.start(3)
		require.Equal(t, []string{"old", "new"}, c.node(3).dump("kept", 0))
		require.Equal(t, []string{"young"}, c.node(3).dump("lost", 0))
		settle(t, "what it had of it is gone", func() bool { return c.node(3).clean() && len(c.node(3).dirs()) == 2 })
		require.Equal(t, kept.Incarnation, c.node(3).describe(t, "kept").Incarnation)

		// The node is down at the deletion and returns during the grace period.
		c.crash(3, simfs.Strict)
		require.NoError(t, n.topics.DeleteTopic(t.Context(), "kept", topic.WithGrace(time.Minute)))
		c.start(3)
		settle(t, "it holds it", func() bool { return c.node(3).topics.OpenGroup(kept.Incarnation, 0) != nil })
		pass(5 * time.Second)
		require.True(t, c.node(3).clean())
		_, err = c.node(3).topics.UndeleteTopic(t.Context(), "kept")
		require.NoError(t, err)
		require.Equal(t, []string{"old", "new"}, c.node(3).dump("kept", 0))
	})
}

// A leader whose clock is wrong purges neither early nor late, and deletes by the cluster's time.
//
// Property: S9, X1, I11, P9
func TestAGraceEndsByAClockThatIsRight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, clocks := newUndeletes(t, 3, 1)
		top := c.create("orders", 1)
		c.create("other", 1)
		leads := func() *node {
			for _, n := range c.running() {
				if leader, _ := n.meta.Leader(); leader == n.id {
					return n
				}
			}
			return nil
		}
		l := leads()
		other := c.running()[int(l.id)%3]
		require.NoError(t, other.topics.DeleteTopic(t.Context(), "orders", topic.WithGrace(time.Minute)))
		until := other.describe(t, "orders").Deletion.Until.Time()
		clocks[l.id].Store(int64(2 * time.Hour))
		pass(30 * time.Second)
		require.Equal(t, l, leads())
		require.Equal(t, metastore.TopicRetired, other.describe(t, "orders").State)
		c.create("third", 1)
		require.NoError(t, l.topics.DeleteTopic(t.Context(), "third", topic.WithGrace(time.Second)))
		require.WithinDuration(t, time.Now(), l.describe(t, "third").Deletion.At.Time(), time.Second)

		clocks[l.id].Store(-int64(2 * time.Hour))
		pass(time.Until(until) + 20*time.Second)
		require.Equal(t, l, leads())
		_, err := l.meta.Topic("orders")
		require.ErrorIs(t, err, metastore.ErrTopicNotFound)
		clocks[l.id].Store(0)

		// A leader with a correct clock purges on time.
		require.NoError(t, other.topics.DeleteTopic(t.Context(), "other", topic.WithGrace(20*time.Second)))
		require.NoError(t, other.topics.DeleteTopic(t.Context(), "other", topic.WithGrace(40*time.Second)), "the later end counts")
		require.NoError(t, l.topics.DeleteTopic(t.Context(), "other", topic.WithGrace(time.Second)))
		until = other.describe(t, "other").Deletion.Until.Time()
		require.Greater(t, time.Until(until), 35*time.Second)
		pass(time.Until(until) - time.Second)
		require.Equal(t, metastore.TopicRetired, l.describe(t, "other").State)
		pass(20 * time.Second)
		_, err = other.topics.DescribeTopic(t.Context(), "other")
		require.ErrorIs(t, err, metastore.ErrTopicNotFound)
		_, err = other.topics.UndeleteTopic(t.Context(), "other")
		require.ErrorIs(t, err, metastore.ErrTopicNotFound)
		for _, n := range c.running() {
			settle(t, "the files are gone", n.clean)
			require.Empty(t, n.dirs())
		}
		_ = top
	})
}

// Undeletes from all nodes race with the end of the grace period. Each topic ends up intact or
// gone, as its call reported.
//
// Property: I11, X1
func TestUndeleteAgainstPurge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := newUndeletes(t, 3, 1)
		const topics = 24
		name := func(i int) string { return fmt.Sprintf("topic-%02d", i) }
		p := producer(t, c.node(1), topic.ProducerConfig{})
		for i := range topics {
			c.create(name(i), 1)
			_, err := p.Produce(t.Context(), name(i), record("kept"))
			require.NoError(t, err)
		}
		var work sync.WaitGroup
		var back, gone atomic.Int64
		for i := range topics {
			require.NoError(t, c.node(1).topics.DeleteTopic(t.Context(), name(i), topic.WithGrace(10*time.Second)))
		}
		until := time.Now().Add(10 * time.Second)
		for i := range topics {
			work.Go(func() {
				pass(time.Until(until) + time.Duration(i)*620*time.Millisecond)
				var calls sync.WaitGroup
				for _, n := range c.running() {
					calls.Go(func() {
						_, err := n.topics.UndeleteTopic(t.Context(), name(i))
						switch {
						case err == nil:
							back.Add(1)
							_, err = producer(t, n, topic.ProducerConfig{}).Produce(t.Context(), name(i), record("more"))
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
		pass(20 * time.Second)
		require.EqualValues(t, 3*topics, back.Load()+gone.Load())
		require.Positive(t, back.Load())
		require.Positive(t, gone.Load())
		t.Log("brought back:", back.Load()/3, "gone:", gone.Load()/3)
		lives := 0
		for i := range topics {
			if _, err := c.node(1).meta.Topic(name(i)); err == nil {
				require.Equal(t, []string{"kept", "more", "more", "more"}, c.node(2).dump(name(i), 0))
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
	synctest.Test(t, func(t *testing.T) {
		c, _ := newUndeletes(t, 4, 1)
		top := c.create("orders", 2)
		p := producer(t, c.node(1), topic.ProducerConfig{})
		var want [2][]string
		for i := range 40 {
			value := fmt.Sprint(i, strings.Repeat("x", 20_000))
			_, err := p.ProduceTo(t.Context(), "orders", uint32(i%2), record(value))
			require.NoError(t, err)
			want[i%2] = append(want[i%2], value)
		}
		require.NoError(t, c.node(2).topics.DeleteTopic(t.Context(), "orders", topic.WithGrace(5*time.Minute)))
		leaving := c.leader("orders", 0).id
		c.depart(leaving, metastore.Drains)
		settle(t, "it is empty", func() bool {
			replicas, _, err := c.node(leaving).meta.Load(leaving)
			return err == nil && replicas == 0
		})
		for i := range want {
			c.awaitConf(t, top, uint32(i))
			require.NotContains(t, c.on("orders", uint32(i)), leaving)
		}
		require.Equal(t, metastore.TopicRetired, c.node(2).describe(t, "orders").State)
		c.crash(leaving, simfs.Strict)
		_, err := c.running()[0].topics.UndeleteTopic(t.Context(), "orders")
		require.NoError(t, err)
		for i := range want {
			for _, n := range c.running() {
				require.Equal(t, want[i], n.dump("orders", uint32(i)))
			}
		}
		_, err = producer(t, c.running()[0], topic.ProducerConfig{}).ProduceTo(t.Context(), "orders", 0, record("more"))
		require.NoError(t, err)
	})
}

// One of two partitions has no quorum, so deletion and undelete have unknown outcomes and
// writes fail. Both finish when the quorum returns, and delayed requests change nothing.
//
// Property: I11, P9
func TestUndeleteWithoutAQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := newUndeletes(t, 5, 1)
		var top metastore.Topic
		var down []raftlog.NodeID
		for i := 0; down == nil; i++ {
			top = c.create(fmt.Sprint("orders-", i), 2)
			a, b := c.on(top.Name, 0), c.on(top.Name, 1)
			for x := range a {
				for _, y := range a[x+1:] {
					if !slices.Contains(b, a[x]) || !slices.Contains(b, y) {
						down = []raftlog.NodeID{a[x], y}
					}
				}
			}
		}
		p := producer(t, c.node(1), topic.ProducerConfig{})
		for part := range uint32(2) {
			_, err := p.ProduceTo(t.Context(), top.Name, part, record("old"))
			require.NoError(t, err)
		}
		c.crashAll(simfs.Strict, down...)
		n := c.running()[0]
		settle(t, "the metadata have a leader", func() bool { leader, _ := n.meta.Leader(); return c.node(leader) != nil })
		within := func(d time.Duration) context.Context {
			ctx, cancel := context.WithTimeout(t.Context(), d)
			t.Cleanup(cancel)
			return ctx
		}
		err := n.topics.DeleteTopic(within(20*time.Second), top.Name, topic.WithGrace(5*time.Minute))
		require.ErrorIs(t, err, raftlog.ErrOutcomeUnknown)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, metastore.TopicRetiring, n.describe(t, top.Name).State)
		_, err = n.topics.UndeleteTopic(within(5*time.Second), top.Name)
		require.ErrorIs(t, err, raftlog.ErrOutcomeUnknown)
		require.Equal(t, metastore.TopicRestoring, n.describe(t, top.Name).State)
		_, err = producer(t, n, topic.ProducerConfig{}).ProduceTo(t.Context(), top.Name, 1, record("early"))
		require.ErrorIs(t, err, metastore.ErrTopicRestoring)
		require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(err))
		_, err = n.topics.CreateTopic(t.Context(), top.Name, metastore.TopicConfig{})
		require.ErrorIs(t, err, metastore.ErrTopicExists)

		c.startAll()
		settle(t, "it is back", func() bool { return n.describe(t, top.Name).State == metastore.TopicActive })
		pass(20 * time.Second)
		for part := range uint32(2) {
			l := c.leader(top.Name, part)
			late, err := l.topics.HandleCall(t.Context(), 99, "topic.close", topic.EncodeClose(top.Incarnation, part, topic.KindRetire, 1))
			require.NoError(t, err)
			require.ErrorIs(t, topic.DecodeResponse(late), partition.ErrSuperseded)
			_, err = producer(t, n, topic.ProducerConfig{}).ProduceTo(t.Context(), top.Name, part, record("new"))
			require.NoError(t, err)
			require.Equal(t, []string{"old", "new"}, n.dump(top.Name, part))
		}

		// A topic that cannot be undeleted without a quorum can still be deleted permanently.
		require.NoError(t, n.topics.DeleteTopic(t.Context(), top.Name, topic.WithGrace(5*time.Minute)))
		require.NoError(t, n.topics.DeleteTopic(t.Context(), top.Name))
		_, err = n.topics.DescribeTopic(t.Context(), top.Name)
		require.ErrorIs(t, err, metastore.ErrTopicNotFound)
	})
}

// A grace period that is out of range, or used at cluster version 2, is refused without effect.
//
// Property: C9, P9
func TestInvalidGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newMoves(t, 1, 1, func(cfg *topic.Config) { cfg.DeleteGrace = 10 * time.Second })
		c.create("orders", 1)
		n := c.node(1)
		var version *metastore.ClusterVersionError
		require.ErrorAs(t, n.topics.DeleteTopic(t.Context(), "orders"), &version)
		require.EqualValues(t, 3, version.Needs)
		c.upgradeTo(3)
		for _, grace := range []time.Duration{-1, time.Second - 1, metastore.MaxDeleteGrace + 1} {
			err := n.topics.DeleteTopic(t.Context(), "orders", topic.WithGrace(grace))
			var invalid *metastore.InvalidError
			require.ErrorAs(t, err, &invalid)
			require.Equal(t, "DeleteGrace", invalid.Field)
		}
		require.Equal(t, metastore.TopicActive, n.describe(t, "orders").State)
		require.NoError(t, n.topics.DeleteTopic(t.Context(), "orders"), "with that of Config")
		require.Equal(t, 10*time.Second, n.describe(t, "orders").Deletion.Until.Time().Sub(n.describe(t, "orders").Deletion.At.Time()))
		require.NoError(t, n.topics.DeleteTopic(t.Context(), "orders", topic.WithGrace(0)))
		require.ErrorIs(t, n.topics.DeleteTopic(t.Context(), "orders"), metastore.ErrTopicNotFound)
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
			synctest.Test(t, func(t *testing.T) { deletionsInTrouble(t, seed) })
		})
	}
}

func deletionsInTrouble(t *testing.T, seed uint64) {
	c, _ := newUndeletes(t, 3, seed)
	c.mu.Lock()
	c.loss = 0.02
	c.mu.Unlock()
	top := c.create("orders", 1)
	rng := rand.New(rand.NewPCG(seed, 11))
	ctx, stop := context.WithCancel(t.Context())
	var (
		mu     sync.Mutex
		acked  = map[storage.Offset]string{}
		closed bool // a deletion returned, and no undelete has begun
		work   sync.WaitGroup
	)
	load := func(n *node) {
		p, err := n.topics.NewProducer(topic.ProducerConfig{})
		require.NoError(t, err)
		work.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				value := fmt.Sprint(n.id, "/", time.Now().UnixMilli(), "/", i)
				// Do not use ctx: a canceled record could be appended while the logs are
				// compared.
				at, err := p.Produce(t.Context(), "orders", record(value))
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
				pass(time.Duration(5+len(value)%7) * time.Millisecond)
			}
		})
	}
	for _, n := range c.running() {
		load(n)
	}
	// An undelete with an unknown outcome may take effect at any time until a later deletion.
	var doubt uint64
	number := func() (highest uint64) {
		for _, n := range c.running() {
			for _, top := range n.meta.Topics() {
				highest = max(highest, top.Deletion.Number)
			}
		}
		return highest
	}
	var deleted, back int
	for range 14 {
		pass(time.Duration(100+rng.IntN(900)) * time.Millisecond)
		n := c.running()[rng.IntN(len(c.running()))]
		call, cancel := context.WithTimeout(ctx, time.Duration(200+rng.IntN(6000))*time.Millisecond)
		switch rng.IntN(8) {
		case 0, 1, 2:
			if err := n.topics.DeleteTopic(call, "orders", topic.WithGrace(10*time.Minute)); err == nil {
				mu.Lock()
				closed = n.meta.Topics()[0].State == metastore.TopicRetired && number() > doubt
				mu.Unlock()
				deleted++
			} else {
				require.NoError(t, outcomes(err))
			}
		case 3, 4, 5:
			mu.Lock()
			closed = false
			mu.Unlock()
			if _, err := n.topics.UndeleteTopic(call, "orders"); err == nil {
				back++
			} else {
				require.NoError(t, outcomes(err))
				doubt = number()
			}
		default:
			c.crash(n.id, []simfs.Survival{simfs.Kill, simfs.Strict, simfs.Random}[rng.IntN(3)])
			pass(time.Duration(rng.IntN(1500)) * time.Millisecond)
			load(c.start(n.id))
		}
		cancel()
	}
	c.mu.Lock()
	c.loss = 0
	c.mu.Unlock()
	mu.Lock()
	closed = false
	mu.Unlock()
	settle(t, "it is back", func() bool {
		got, err := c.node(1).topics.UndeleteTopic(t.Context(), "orders")
		return err == nil && got.Incarnation == top.Incarnation
	})
	_, err := producer(t, c.node(2), topic.ProducerConfig{}).Produce(t.Context(), "orders", record("last"))
	require.NoError(t, err)
	stop()
	work.Wait()
	t.Log("deleted:", deleted, "brought back:", back, "acknowledged:", len(acked))
	all := c.node(1).dump("orders", 0)
	require.Equal(t, all, c.node(3).dump("orders", 0))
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
