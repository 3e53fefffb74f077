//go:build integration

package e2e

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

// A tailLoss is a cluster of four in which a forced recovery takes the last entries of one topic, and no others.
// It has the store "shop", and the topics "events" and "jobs". Those of "jobs" are charged by a queue.
type tailLoss struct {
	*feature.Fixture
	cluster  *testcluster.Cluster
	store    *kv.Store
	jobs     *stele.Queue
	stale    int // the survivor that has the topic, and stops early
	outsider int // the survivor that has all but the topic
}

const shopTopic = "_stele.kv.shop"

func withTailLoss(t *testing.T, loser string, test func(*tailLoss)) {
	longtest.SkipSlow(t)
	testcluster.Run(t, testcluster.Options{Nodes: 4, NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		c.StartAll()
		l := &tailLoss{Fixture: feature.On(c.T, c.Node(0)), cluster: c}
		l.OK(c.Node(0).Internals().Await(l.Ctx, "test", since.LastingMarks))

		replicas := map[string]uint32{shopTopic: 4, "events": 4, "jobs": 4}
		replicas[loser] = 3
		l.OK(kv.Open(l.Ctx, c.Node(0), "shop", kv.Config{Replicas: replicas[shopTopic]}))
		for _, name := range []string{"events", "jobs"} {
			l.Create(name, stele.TopicConfig{Replicas: replicas[name]})
		}

		topic, err := c.Node(0).DescribeTopic(l.Ctx, loser)
		require.NoError(l, err)
		for i := range c.Size() {
			if _, has := topic.Partitions[0].On(c.Node(i).Status().Node); has {
				l.stale = i
			} else {
				l.outsider = i
			}
		}

		l.open()
		test(l)
	})
}

func (l *tailLoss) open() {
	node := l.cluster.Node(l.outsider)
	l.Use(node)

	var err error
	l.store, err = kv.Open(l.Ctx, node, "shop", kv.Config{})
	require.NoError(l, err)
	l.jobs, err = node.CreateQueue(l.Ctx, "jobs", "charge", stele.QueueConfig{})
	require.NoError(l, err)
}

// beginTail makes the loser lose what follows.
func (l *tailLoss) beginTail() {
	l.cluster.Sleep(time.Second) // for the last commit index to reach every replica
	l.cluster.Close(l.stale)
}

// stop ends the tail.
func (l *tailLoss) stop() {
	l.cluster.Sleep(time.Second) // likewise
	for i := range l.cluster.Size() {
		if i != l.stale {
			l.cluster.Close(i)
		}
	}
}

func (l *tailLoss) recover() {
	recoverFrom(l.cluster, l.stale, l.outsider)
	l.cluster.Start(l.stale)
	l.cluster.Start(l.outsider)
	l.cluster.WaitReady()
	l.open()
}

// commit writes a key and a record of that name together with further ops, and waits for the record.
func (l *tailLoss) commit(name, topic string, more ...kv.Op) kv.Revision {
	ops := append(more, kv.Put("key/"+name, nil), kv.Produce(topic, stele.Record{Value: []byte(name)}))
	revision, err := l.store.Commit(l.Ctx, ops...)
	require.NoError(l, err)
	require.NoError(l, l.store.Wait(l.Ctx, revision))
	return revision
}

func eventTimer(name string, after time.Duration) kv.Op {
	return kv.Schedule(schedule.Item{ID: name, Topic: "events", After: after, Record: stele.Record{Value: []byte(name)}})
}

func (l *tailLoss) awaitTimers() {
	l.Until("all timers are delivered", func() bool {
		status, err := l.store.Scheduler().Status(l.Ctx)
		require.NoError(l, err)
		return status.Waiting+status.Due == 0
	})
}

func (l *tailLoss) keys() string {
	page, err := l.store.List(l.Ctx, "key/", kv.ListConfig{})
	require.NoError(l, err)

	var names []string
	for _, e := range page.Entries {
		names = append(names, strings.TrimPrefix(e.Key, "key/"))
	}
	return strings.Join(names, " ")
}

// workOff handles the jobs that the queue has, and returns their values. Each adds its value to the key "charged".
func (l *tailLoss) workOff() string {
	handle := l.store.Worker(func(ctx context.Context, tx *kv.Tx, job stele.QueueMessage) error {
		earlier, _ := tx.Get(ctx, "charged") // the transaction fails after an error other than ErrNotFound
		tx.Add(kv.Put("charged", slices.Concat(earlier.Value, []byte(" "), job.Value)))
		return nil
	})

	var values []string
	for {
		jobs, err := l.jobs.ReceiveWithin(l.Ctx, 1, 5*time.Second)
		require.NoError(l, err)
		if len(jobs) == 0 {
			return strings.Join(values, " ")
		}
		require.NoError(l, handle(l.Ctx, jobs[0]))
		require.NoError(l, l.jobs.Ack(l.Ctx, jobs...))
		values = append(values, string(jobs[0].Value))
	}
}

func (l *tailLoss) charged() string {
	e, err := l.store.Get(l.Ctx, "charged")
	require.NoError(l, err)
	return strings.TrimSpace(string(e.Value))
}

func TestRecoveryTakesTheTailOfAStore(t *testing.T) {
	withTailLoss(t, shopTopic, func(l *tailLoss) {
		l.commit("a", "jobs")
		require.Equal(l, "a", l.workOff())
		kept := l.commit("b", "events", eventTimer("fired", 5*time.Second), eventTimer("canceled", time.Minute))

		l.beginTail()
		l.Until("the timer has fired", func() bool { return l.Text("events") == "b fired" })
		l.commit("c", "jobs")
		require.Equal(l, "c", l.workOff())
		l.commit("d", "jobs")

		// The lost offsets of the store reach beyond those that it reuses below.
		for range 20 {
			l.OK(l.store.Put(l.Ctx, "filler", nil))
		}
		lost := l.commit("e", "events", kv.Unschedule("canceled"), eventTimer("lost", 30*time.Second))
		l.stop()
		l.recover()

		require.Equal(l, "a b", l.keys())
		require.NoError(l, l.store.Wait(l.Ctx, kept))
		require.ErrorIs(l, l.store.Wait(l.Ctx, lost), kv.ErrUnknownRevision)
		l.Until("the timer has fired again", func() bool { return l.Text("events") == "b fired e fired" })

		require.Greater(l, l.commit("f", "events"), lost)
		require.ErrorIs(l, l.store.Wait(l.Ctx, lost), kv.ErrUnknownRevision)
		l.commit("g", "jobs")
		require.Equal(l, "d g", l.workOff())
		require.Equal(l, "a d g", l.charged(), "the job c stays acknowledged")

		var file bytes.Buffer
		l.OK(backup.Write(l.Ctx, l.Current(), &file, backup.Config{}))
		l.awaitTimers()
		require.Equal(l, "b fired e fired f canceled", l.Text("events"))

		target := feature.Start(l.cluster.T, 1)
		target.OK(backup.Restore(l.Ctx, target.Current(), backup.RestoreConfig{Replicas: 1}, &file))
		target.Until("the restored timer has fired", func() bool { return strings.HasSuffix(target.Text("events"), "canceled") })
		require.Equal(l, "b fired e fired f canceled", target.Text("events"))
	})
}

func TestRecoveryTakesTheTailOfADestination(t *testing.T) {
	withTailLoss(t, "events", func(l *tailLoss) {
		l.commit("a", "events")

		l.beginTail()
		delivered := l.commit("b", "events", eventTimer("waiting", 30*time.Second))
		l.cluster.Sleep(time.Second) // for the store to forget the record

		// This one is still in the store, because its topic has no quorum.
		end := l.cluster.TakeQuorum(l.cluster.Group(l.outsider, "events", 0), testcluster.NoMessages)
		l.OK(l.store.Commit(l.Ctx, kv.Put("key/c", nil), kv.Produce("events", stele.Record{Value: []byte("c")})))
		l.stop()
		end()
		l.recover()

		require.NoError(l, l.store.Wait(l.Ctx, delivered), "the store cannot know of the loss")
		l.commit("d", "events")
		l.awaitTimers()
		require.Equal(l, "a b c d", l.keys())
		require.Equal(l, "a c d waiting", l.Text("events"))
	})
}

func TestRecoveryTakesTheTailOfAQueue(t *testing.T) {
	withTailLoss(t, "jobs", func(l *tailLoss) {
		l.commit("a", "jobs")

		l.beginTail()
		l.commit("b", "jobs")
		require.Equal(l, "a b", l.workOff())
		l.commit("c", "jobs")
		l.stop()
		l.recover()

		// The job d gets the offset of b.
		l.commit("d", "jobs")
		require.Equal(l, "a d", l.workOff())
		require.Equal(l, "a b d", l.charged())
		require.Equal(l, "a b c d", l.keys())

		// Both jobs keep their eras when the topic is restored.
		var file bytes.Buffer
		l.OK(backup.Write(l.Ctx, l.Current(), &file, backup.Config{Topics: []string{"jobs"}}))
		require.NoError(l, l.Current().DeleteTopic(l.Ctx, "jobs"))
		l.OK(backup.Restore(l.Ctx, l.Current(), backup.RestoreConfig{Replicas: 1}, &file))
		l.open()
		require.NoError(l, l.jobs.Replay(l.Ctx, stele.FromStart()))
		l.commit("e", "jobs")
		require.Equal(l, "a d e", l.workOff())
		require.Equal(l, "a b d e", l.charged())
	})
}
