package queue_test

import (
	"context"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/topictest"
)

var withLetters = stele.QueueConfig{DeadLetter: "dead"}

// fail makes dead letters of new records.
func (f *fixture) fail(partition uint32, records ...stele.Record) {
	f.Helper()
	f.produce(partition, records...)
	require.NoError(f, f.q.Reject(f.ctx, f.receive(len(records))...))
	f.drained()
}

// lettersAre checks the values of the waiting letters, and their count.
func (f *fixture) lettersAre(want string) {
	f.Helper()
	var values []string
	for _, l := range collect(f, f.q.WaitingLetters(f.ctx, stele.FromStart())) {
		values = append(values, string(l.Value))
	}
	require.Equal(f, want, strings.Join(values, " "))
	n, err := f.q.CountLetters(f.ctx)
	require.NoError(f, err)
	require.Len(f, values, n)
}

// waitingJobs returns the values of the waiting jobs.
func (f *fixture) waitingJobs() (values []string) {
	for _, job := range collect(f, f.q.Jobs(f.ctx, stele.JobWaiting)) {
		values = append(values, string(job.Value))
	}
	return values
}

func TestALetterIsRedrivenOnce(t *testing.T) {
	withNode(t, stele.TopicConfig{}, withLetters, func(f *fixture, c *topictest.Cluster) {
		f.fail(0, feature.Words("a b c")...)
		failed := time.Now()
		time.Sleep(time.Minute)
		for range 2 {
			redriven, err := f.q.RedriveLetter(f.ctx, 1)
			require.NoError(f, err)
			require.True(f, redriven)
			f.lettersAre("a c")
			c.Restart(0)
			f.use(c.Node(0))
		}
		n, err := f.q.Redrive(f.ctx)
		require.NoError(f, err)
		require.Equal(f, 2, n)
		require.Equal(f, []string{"b", "a", "c"}, f.waitingJobs())
		f.lettersAre("")
		require.EqualValues(f, 3, f.status().DeadLettered)
		require.WithinDuration(f, failed, collect(f, f.q.DeadLetters(f.ctx, stele.FromStart()))[2].Time, time.Second)
	})
}

func TestDiscardedLettersStayAway(t *testing.T) {
	withNode(t, stele.TopicConfig{Partitions: 2}, withLetters, func(f *fixture, c *topictest.Cluster) {
		f.fail(0, feature.Words("a b c")...)
		f.fail(1, feature.Words("d e f")...)
		f.use(c.Connect())
		among := func(values string) func(stele.QueueDeadLetter) bool {
			return func(l stele.QueueDeadLetter) bool { return strings.Contains(values, string(l.Value)) }
		}
		require.NoError(f, f.q.DiscardLetter(f.ctx, 1))
		require.NoError(f, f.q.DiscardLetter(f.ctx, 1))
		n, err := f.q.DiscardIf(f.ctx, among("bdf"))
		require.NoError(f, err)
		require.Equal(f, 2, n)
		n, err = f.q.RedriveIf(f.ctx, among("bcd"))
		require.NoError(f, err)
		require.Equal(f, 1, n)
		f.lettersAre("a e")
		for _, err := range []error{errOf(f.q.RedriveLetter(f.ctx, 1)), f.q.DiscardLetter(f.ctx, 2), f.q.DiscardLetter(f.ctx, 6), f.q.DiscardLetter(f.ctx, -1), errOf(f.q.RedriveIf(f.ctx, nil))} {
			require.ErrorAs(f, err, new(*stele.InvalidError))
		}
		f.ok(f.q.Redrive(f.ctx))
		require.Equal(f, []string{"c", "a", "e"}, f.waitingJobs())
		for _, l := range collect(f, f.q.DeadLetters(f.ctx, stele.FromStart())) {
			require.True(f, l.Redriven && l.Discarded == among("bdf")(l), "%+v", l)
		}
	})
}

func TestCountFollowsTheDeadLetterTopic(t *testing.T) {
	withNode(t, stele.TopicConfig{}, withLetters, func(f *fixture, _ *topictest.Cluster) {
		f.lettersAre("")
		f.fail(0, feature.Words("a b c")...)
		f.lettersAre("a b c")
		require.NoError(f, f.node.DeleteRecords(f.ctx, stele.TopicPartition{Topic: "dead"}, 2))
		f.lettersAre("c")
		f.ok(f.node.AddPartitions(f.ctx, "tasks", 2))
		f.fail(1, feature.Words("d")...)
		f.lettersAre("c d")
		require.NoError(f, f.node.DeleteTopic(f.ctx, "dead"))
		n, err := f.q.CountLetters(f.ctx)
		require.NoError(f, err)
		require.Zero(f, n)
		f.Create("dead", stele.TopicConfig{})
		f.fail(0, feature.Words("e")...)
		f.lettersAre("e")
	})
}

func TestRacingOperatorsSettleEachLetterOnce(t *testing.T) {
	feature.Run(t, 3, func(c *feature.Fixture) {
		const n = 40
		f := newFixture(c.TB, c.Node(0), stele.TopicConfig{Partitions: 2}, withLetters)
		for i := range 4 {
			f.fail(uint32(i%2), numbered(i*n/4, n/4)...)
		}
		victim := c.Leader("tasks", 1)
		f.use(c.Node((victim + 1) % 3))
		var operators sync.WaitGroup
		for i := range uint64(4) {
			operators.Go(func() {
				random := rand.New(rand.NewPCG(i, 0))
				for step := range 10 { // errors leave the letters for the last Redrive
					offset := stele.Offset(random.IntN(n))
					switch random.IntN(3) {
					case 0:
						_ = f.q.DiscardLetter(f.ctx, offset)
					case 1:
						_, _ = f.q.RedriveLetter(f.ctx, offset)
					default:
						_, _ = f.q.RedriveIf(f.ctx, func(l stele.QueueDeadLetter) bool { return l.Offset%11 == offset%11 })
					}
					if i == 0 && step == 3 {
						c.Kill(victim)
					}
				}
			})
		}
		operators.Wait()
		f.ok(f.q.Redrive(f.ctx))
		fates := f.waitingJobs()
		for _, l := range collect(f, f.q.DeadLetters(f.ctx, stele.FromStart())) {
			if l.Discarded {
				fates = append(fates, string(l.Value))
			}
		}
		require.ElementsMatch(f, strings.Fields(feature.Count(0, n)), fates)
		f.lettersAre("")
	})
}

func TestLettersAfterAForcedRecovery(t *testing.T) {
	testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
		c.StartAll()
		c.Sleep(10 * time.Second) // for the cluster version
		f := newFixture(c.T, c.Node(1), stele.TopicConfig{}, withLetters)
		f.fail(0, feature.Words("a b c")...)
		require.NoError(f, f.q.DiscardLetter(f.ctx, 1))
		c.Sleep(time.Second)
		c.Close(0)
		f.fail(0, feature.Words("lost")...)
		require.NoError(f, f.q.DiscardLetter(f.ctx, 3))
		c.Kill(1)
		c.Kill(2)
		c.RecoverAlone(0)
		c.Start(0)
		f.use(c.Node(0))
		f.fail(0, feature.Words("d")...)
		f.lettersAre("a c d")
		f.ok(f.q.Redrive(f.ctx))
		require.Equal(f, []string{"a", "c", "d"}, f.waitingJobs())
	})
}

// One old letter waits in front of many that were redriven, and one partition has had none.
func TestCostFollowsTheLettersThatWait(t *testing.T) {
	longtest.SkipSlow(t)
	testcluster.Run(t, testcluster.Options{Nodes: 1}, func(c *testcluster.Cluster) {
		c.StartAll()
		c.Sleep(10 * time.Second) // for the cluster version
		f := newFixture(c.T, c.Node(0), stele.TopicConfig{Partitions: 2}, withLetters)
		f.fail(0, feature.Words("old")...)
		letter, n := f.deadLetters()[0], longtest.Pick(30_000, 200_000)
		letter.Value = make([]byte, 200)
		for range n / 1000 {
			f.Write("dead", 0, slices.Repeat([]stele.Record{letter}, 1000)...)
		}
		count, err := f.q.CountLetters(f.ctx)
		require.NoError(f, err)
		require.Equal(f, 10_000, count)
		sent, err := f.q.RedriveIf(f.ctx, func(l stele.QueueDeadLetter) bool { return l.Offset > 0 })
		require.NoError(f, err)
		require.Equal(f, n, sent)
		require.NoError(f, f.q.Replay(f.ctx, stele.FromEnd()))
		f.fail(0, feature.Words("new")...)
		c.Close(0)
		c.Start(0)
		f.use(c.Node(0))

		read := func(call func()) int64 {
			before := c.Member(0).FS.Counts("/").BytesRead
			call()
			return c.Member(0).FS.Counts("/").BytesRead - before
		}
		costs := []int64{
			read(func() { f.lettersAre("old new") }),
			read(func() { f.ok(f.q.RedriveLetter(f.ctx, stele.Offset(n+1))) }),
			read(func() { f.ok(f.q.Redrive(f.ctx)) }),
			read(func() { f.lettersAre("") }),
		}
		all := read(func() { collect(f, f.q.DeadLetters(f.ctx, stele.FromStart())) })
		t.Logf("bytes read: %d, and %d for all letters", costs, all)
		require.Greater(f, all, int64(200*n))
		require.Less(f, slices.Max(costs), int64(2<<20))
	})
}

// working runs Work until the result is called.
func (f *fixture) working(q *stele.Queue, cfg queue.WorkConfig, handle func(context.Context, stele.QueueMessage) error) (stop func()) {
	ctx, cancel := context.WithCancel(f.ctx)
	ended := make(chan error, 1)
	go func() { ended <- q.Work(ctx, cfg, handle) }()
	return func() {
		cancel()
		require.NoError(f, <-ended)
	}
}

func TestAWorkerOutlivesGoexit(t *testing.T) {
	withNode(t, stele.TopicConfig{}, withLetters, func(f *fixture, _ *topictest.Cluster) {
		defer f.working(f.q, queue.WorkConfig{}, func(context.Context, stele.QueueMessage) error { runtime.Goexit(); return nil })()
		f.produce(0, feature.Words("a b")...)
		require.EqualValues(f, 2, f.drained().DeadLettered)
		require.Contains(f, collect(f, f.q.DeadLetters(f.ctx, stele.FromStart()))[0].Error, "ended its goroutine")
	})
}

func TestAChildGetsNoRedrivenLetter(t *testing.T) {
	withNode(t, stele.TopicConfig{}, withLetters, func(f *fixture, _ *topictest.Cluster) {
		f.Create("child", stele.TopicConfig{})
		require.NoError(f, f.node.Attach(f.ctx, "tasks", "child", stele.AttachConfig{}))
		child := *f
		var err error
		child.q, err = f.node.CreateQueue(f.ctx, "child", "q", withLetters) // the name of the parent's queue
		require.NoError(f, err)

		f.fail(0, feature.Words("a")...)
		f.ok(f.q.Redrive(f.ctx))
		f.Until("the child has passed the letter", func() bool {
			all, err := f.node.ListAttachments(f.ctx, "tasks")
			return err == nil && all[0].Lag == 0 && all[0].Lost == 0
		})
		f.produce(0, feature.Words("b")...)
		f.Until("the child has the next record", func() bool { return strings.HasSuffix(f.RawText("child"), "b") })
		require.Equal(f, "a b", f.RawText("child"))
		require.Equal(f, []string{"a", "b"}, f.waitingJobs())
		require.Equal(f, []string{"a", "b"}, child.waitingJobs())

		// The child's own letters still return to it.
		require.NoError(f, child.q.Reject(f.ctx, child.receive(2)...))
		child.drained()
		f.ok(child.q.Redrive(f.ctx))
		require.Equal(f, []string{"a", "b"}, child.waitingJobs())
	})
}

func TestCountingLetsPartitionsSleep(t *testing.T) {
	longtest.SkipSlow(t)
	registry := prometheus.NewRegistry()
	feature.Run(t, 3, func(c *feature.Fixture) {
		asleep := func() (n float64) {
			families, err := registry.Gather()
			require.NoError(c, err)
			for _, family := range families {
				for _, m := range family.Metric {
					if strings.HasSuffix(family.GetName(), "groups_asleep") {
						n += m.GetGauge().GetValue()
					}
				}
			}
			return n
		}
		f := newFixture(c.TB, c.Node(0), stele.TopicConfig{Partitions: 2}, withLetters)
		f.fail(1, feature.Words("a b")...)
		require.NoError(f, f.q.DiscardLetter(f.ctx, 1))
		time.Sleep(2 * time.Minute)
		idle := asleep()
		require.GreaterOrEqual(f, idle, 3*3.0, "the replicas of three partitions")
		for range 150 { // a partition stays awake for half a second
			time.Sleep(450 * time.Millisecond)
			require.Equal(f, idle, asleep())
		}
	}, func(c *stele.Config) { c.Metrics = registry })
}
