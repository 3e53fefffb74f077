package topic_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

func dirsOf(n *rig.Node) (names []string) {
	dirs, err := n.Store.TopicDirs()
	require.NoError(n.Cluster.T, err)
	for _, d := range dirs {
		names = append(names, d.Dir)
	}
	return names
}

func TestTopicsAreListedAndDescribed(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		made := c.Create("orders", 4)
		for _, n := range c.Running() {
			got, err := n.Topics.DescribeTopic(t.Context(), "orders")
			require.NoError(t, err)
			require.Equal(t, made, got)
			all, err := n.Topics.ListTopics(t.Context())
			require.NoError(t, err)
			require.Equal(t, []metastore.Topic{made}, all)
			rig.Settle(t, "four open replicas", func() bool {
				s := n.Topics.Status()
				return len(s) == 4 && s[3].Partition == 3 && s[3].Leader != 0 && s[3].Readable
			})
			require.Regexp(t, `Topic:orders Partition:3 .*Leader:n\d .*Readable:true`, fmt.Sprintf("%+v", n.Topics.Status()[3]))
		}
		_, err := c.Node(2).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{})
		require.ErrorIs(t, err, metastore.ErrTopicExists)
	})
}

func TestManyPartitionsOpenQuickly(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		<-c.Node(1).Meta.CaughtUp()
		begun := time.Now()
		c.Create("orders", 300)
		took := time.Since(begun) // virtual
		// An election takes up to a second, and among so many a few have up to three split
		// votes.
		most, atOnce := 0, 0
		for _, s := range c.Node(1).Topics.Status() {
			elections := int(s.Term) - 1
			most = max(most, elections)
			if elections == 1 {
				atOnce++
			}
		}
		require.Greater(t, atOnce, 240)
		require.Less(t, took, time.Duration(most)*time.Second+time.Second/2, "side by side, not one by one")
		c.Crash(3, simfs.Strict)
		n := c.Start(3)
		<-n.Meta.CaughtUp()
		rig.Settle(t, "reopened", func() bool {
			s := n.Topics.Status()
			return len(s) == 300 && s[0].Role != 0 && s[299].Role != 0
		})
	})
}

// Property: C1
func TestNothingIsOpenedBeforeTheMetadataHasCaughtUp(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 2)
		c.CrashAll(simfs.Strict, 1, 2, 3)
		n := c.Start(1) // alone, so its metadata cannot catch up
		rig.Pass(30 * time.Second)
		require.Empty(t, n.Topics.Status())
		require.Zero(t, n.Host.Stats().Groups-1, "only the metadata's group is open")
		p := rig.NewProducer(t, n, topic.ProducerConfig{})
		_, err := p.Produce(t.Context(), "orders", rig.Record("early"))
		require.ErrorIs(t, err, metastore.ErrUnavailable)
		require.ErrorIs(t, err, raftlog.ErrRetry)
		_, err = n.Topics.NewReader(t.Context(), rig.At("orders", 0), topic.FromStart())
		require.ErrorIs(t, err, metastore.ErrUnavailable)
		c.StartAll()
		_, err = p.Produce(t.Context(), "orders", rig.Record("now"))
		require.NoError(t, err)
	})
}

// A leader with stale metadata accepts no records, because its log is sealed.
//
// Property: I11
func TestALeaderThatMissesTheDeletionTakesNoRecords(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		orders := c.Create("orders", 1)
		deaf := c.Leader("orders", 0)
		others := slices.DeleteFunc(c.Running(), func(n *rig.Node) bool { return n == deaf })
		produce := func() error {
			batch := rig.Encode(batch.Info{Incarnation: orders.Incarnation}, time.Now(), rig.Record("x"))
			response, err := deaf.Topics.HandleCall(t.Context(), others[0].ID, "topic.produce", topic.EncodeProduce(orders.Incarnation, 0, batch))
			require.NoError(t, err)
			_, err = topic.DecodeProduced(response)
			return err
		}
		require.NoError(t, produce())
		// Block every reconciler on another topic's directory.
		blocked := make(chan struct{})
		release := sync.OnceFunc(func() { close(blocked) })
		defer release()
		for _, disk := range c.Disks {
			disk.SetHook(func(op simfs.Op) error {
				if strings.Contains(op.Path, "blocker@") {
					<-blocked
				}
				return nil
			})
		}
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		_, err := others[0].Topics.CreateTopic(ctx, "blocker", metastore.TopicConfig{})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NoError(t, others[0].Topics.DeleteTopic(t.Context(), "orders"))
		require.ErrorIs(t, produce(), topic.ErrSealed)
		release()
		rig.Settle(t, "purged", func() bool { return len(dirsOf(deaf)) == 1 })
		require.ErrorIs(t, produce(), topic.ErrTopicDeleted)
	})
}

func TestDeletedTopicsTakeNoRecords(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		keepGarbage(c)
		c.Create("orders", 3)
		var mu sync.Mutex
		var last time.Time // of an acknowledgement
		var work sync.WaitGroup
		for _, n := range c.Running() {
			p := rig.NewProducer(t, n, topic.ProducerConfig{})
			work.Go(func() {
				for i := 0; ; i++ {
					_, err := p.ProduceTo(t.Context(), "orders", uint32(i%3), rig.Record(fmt.Sprint(i)))
					if err != nil {
						require.NotErrorIs(t, err, raftlog.ErrOutcomeUnknown)
						require.NoError(t, outcomes(err))
						return
					}
					mu.Lock()
					last = time.Now()
					mu.Unlock()
				}
			})
		}
		// This node misses the deletion and believes that it still leads.
		deaf := c.Leader("orders", 0)
		r, err := deaf.Topics.NewReader(t.Context(), rig.At("orders", 0), topic.FromStart())
		require.NoError(t, err)
		defer r.Close()
		rig.Pass(300 * time.Millisecond)
		by := c.Running()[int(deaf.ID)%3]
		require.NoError(t, by.Topics.DeleteTopic(t.Context(), "orders"))
		deleted := time.Now()
		work.Wait()
		require.False(t, last.After(deleted), "acknowledged %v after the deletion", last.Sub(deleted))
		for _, err = range r.Records(t.Context()) {
			if err != nil {
				break
			}
		}
		require.ErrorIs(t, err, topic.ErrTopicDeleted)
		for _, n := range c.Running() {
			_, err = rig.NewProducer(t, n, topic.ProducerConfig{}).Produce(t.Context(), "orders", rig.Record("late"))
			require.ErrorIs(t, err, metastore.ErrTopicNotFound)
			rig.Settle(t, "quarantined", func() bool { return len(dirsOf(n)) == 0 })
			q, err := n.Store.Quarantined()
			require.NoError(t, err)
			require.Len(t, q, 1)
			require.Equal(t, storage.ReasonDeleted, q[0].Reason.Kind)
			require.False(t, q[0].Reason.At.IsZero())
		}
		require.ErrorIs(t, by.Topics.DeleteTopic(t.Context(), "orders"), metastore.ErrTopicNotFound)
	})
}

func TestDeletionWaitsForAQuorum(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 1)
		// The partition's group has no quorum, the metadata has one.
		c.OnCall(func(_, _ raftlog.NodeID, method string) error {
			if method == "topic.seal" {
				return raftlog.Retry(errors.New("not now"))
			}
			return nil
		})
		leader := c.Leader("orders", 0)
		other := c.Running()[int(leader.ID)%3]
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err := other.Topics.DeleteTopic(ctx, "orders")
		require.ErrorIs(t, err, raftlog.ErrOutcomeUnknown)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		_, err = rig.NewProducer(t, other, topic.ProducerConfig{}).Produce(t.Context(), "orders", rig.Record("late"))
		require.ErrorIs(t, err, metastore.ErrTopicDeleting)
		_, err = other.Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{})
		require.ErrorIs(t, err, metastore.ErrTopicDeleting)
		// The deletion finishes in the background.
		rig.Settle(t, "deleted", func() bool {
			_, err := other.Topics.DescribeTopic(t.Context(), "orders")
			return errors.Is(err, metastore.ErrTopicNotFound)
		})
	})
}

// Blocked calls end when another node deletes the topic.
func TestCallsEndWhenOthersDeletedTheTopic(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 1)
		n := c.Running()[int(c.Leader("orders", 0).ID)%3]
		c.OnCall(func(from, _ raftlog.NodeID, method string) error {
			if from == n.ID && strings.HasPrefix(method, "topic.") {
				return raftlog.Retry(errors.New("not from you"))
			}
			return nil
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.NoError(t, n.Topics.DeleteTopic(ctx, "orders")) // the leader has sealed it

		// Partitions without a local replica never get a responsive leader.
		created := make(chan error, 1)
		go func() {
			_, err := n.Topics.CreateTopic(ctx, "more", metastore.TopicConfig{Partitions: 3, Replicas: 1})
			created <- err
		}()
		other := c.Running()[int(n.ID)%3]
		rig.Pass(time.Second)
		require.NoError(t, other.Topics.DeleteTopic(ctx, "more"))
		err := <-created
		require.ErrorIs(t, err, topic.ErrTopicDeleted)
		require.NoError(t, outcomes(err))
	})
}

// Property: I4
func TestRecreatedTopicsShareNothing(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		keepGarbage(c)
		c.Create("orders", 1)
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
		for i := range 10 {
			_, err := p.Produce(t.Context(), "orders", rig.Record(fmt.Sprint("old ", i)))
			require.NoError(t, err)
		}
		c.Crash(3, simfs.Strict) // it misses everything below
		for life := range 3 {
			require.NoError(t, c.Node(2).Topics.DeleteTopic(t.Context(), "orders"))
			c.Create("orders", 1)
			for i := range 3 {
				at, err := p.Produce(t.Context(), "orders", rig.Record(fmt.Sprint("new ", life, " ", i)))
				for errors.Is(err, topic.ErrTopicIncarnationMismatch) || errors.Is(err, topic.ErrTopicDeleted) {
					at, err = p.Produce(t.Context(), "orders", rig.Record(fmt.Sprint("new ", life, " ", i)))
				}
				require.NoError(t, err)
				require.Equal(t, storage.Offset(i), at[0].Offset)
			}
		}
		n := c.Start(3)
		for _, n := range c.Running() {
			require.Equal(t, []string{"new 2 0", "new 2 1", "new 2 2"}, n.Dump("orders", 0))
		}
		rig.Settle(t, "the old directory was moved", func() bool { return len(dirsOf(n)) == 1 })
		q, err := n.Store.Quarantined()
		require.NoError(t, err)
		require.Len(t, q, 1)
		// The next process does not treat the removed replica as corruption.
		c.Crash(3, simfs.Strict)
		c.Start(3)
		require.Len(t, c.Node(3).Dump("orders", 0), 3)
	})
}

func TestStrangeDirectoriesAreMovedAside(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 1, 1)
		c.Create("orders", 1)
		c.Crash(1, simfs.Strict)
		fs := c.Disks[1]
		require.NoError(t, fs.MkdirAll("data/topics/whatever", 0o755))
		store, err := storage.Open(storage.Config{FS: fs, Dir: "data", Name: "node-n1", Cluster: "test", JournalFileSize: 256 << 10, SegmentSize: 256 << 10})
		require.NoError(t, err)
		_, err = store.CreateTopicDir("restored", storage.Incarnation{9})
		require.NoError(t, err)
		require.NoError(t, store.Close())
		n := c.Start(1)
		rig.Settle(t, "moved", func() bool { return len(dirsOf(n)) == 1 })
		require.True(t, strings.HasPrefix(dirsOf(n)[0], "topics/orders@"))
		q, err := n.Store.Quarantined()
		require.NoError(t, err)
		require.Len(t, q, 2)
	})
}

// Property: L4
func TestCallsEndWithTheirContext(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 1)
		n := c.Node(1)
		<-n.Meta.CaughtUp()
		r, err := n.Topics.NewReader(t.Context(), rig.At("orders", 0), topic.FromEnd())
		require.NoError(t, err)
		c.Isolate(1, true)
		rig.Pass(5 * time.Second)
		p := rig.NewProducer(t, n, topic.ProducerConfig{})
		for name, f := range map[string]func(context.Context) error{
			"produce": func(ctx context.Context) error { _, err := p.Produce(ctx, "orders", rig.Record("x")); return err },
			"read":    func(ctx context.Context) error { _, err := r.Fetch(ctx, 1); return err },
			"open": func(ctx context.Context) error {
				_, err := n.Topics.NewReader(ctx, rig.At("orders", 0), topic.FromEnd())
				return err
			},
			"create": func(ctx context.Context) error {
				_, err := n.Topics.CreateTopic(ctx, "more", metastore.TopicConfig{})
				return err
			},
			"delete":   func(ctx context.Context) error { return n.Topics.DeleteTopic(ctx, "orders") },
			"describe": func(ctx context.Context) error { _, err := n.Topics.DescribeTopic(ctx, "none"); return err },
			"list":     func(ctx context.Context) error { _, err := n.Topics.ListTopics(ctx); return err },
		} {
			ctx, cancel := context.WithTimeout(t.Context(), 700*time.Millisecond)
			begun := time.Now()
			err := f(ctx)
			require.ErrorIs(t, err, context.DeadlineExceeded, name)
			rig.OneOutcome(t, err)
			require.Equal(t, 700*time.Millisecond, time.Since(begun), name)
			cancel()
		}
		c.Isolate(1, false)
		ctx, cancel := context.WithTimeout(t.Context(), 700*time.Millisecond)
		defer cancel()
		for _, err = range r.Records(ctx) {
			require.ErrorIs(t, err, context.DeadlineExceeded)
			rig.OneOutcome(t, err)
		}
		require.Error(t, err)
	})
}
