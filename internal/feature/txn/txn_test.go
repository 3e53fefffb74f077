package txn_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

func TestCommitAbortAndFence(t *testing.T) {
	run(t, 1, func(f *fixture) {
		old := f.transactor(stele.TransactorConfig{Name: "t"})
		tx := f.begin(old, "1 2")
		f.ErrorIs(tx.Wait(f.Ctx), stele.ErrRefused)
		f.finish(tx)
		tx.Abort()
		f.finish(tx)
		f.ErrorIs(tx.Produce(f.Ctx, "a"), stele.ErrTxDone)
		tx = f.begin(old, "aborted")
		tx.Abort()
		f.ErrorIs(tx.Commit(f.Ctx), stele.ErrTxDone)

		tx = f.begin(old, "fenced")
		next := f.transactor(stele.TransactorConfig{Name: "t"})
		f.ErrorIs(tx.Commit(f.Ctx), stele.ErrTransactorFenced)
		f.ErrorIs(tx.Commit(f.Ctx), stele.ErrRefused)
		f.NoError(old.Close(f.Ctx))
		f.ErrorIs(old.Begin().Commit(f.Ctx), stele.ErrClosed)
		f.finish(next.Begin())
		f.finish(f.begin(next, "3"))
		f.requireOutput("1 2 3")

		tx = f.begin(next, "torn")
		f.NoError(f.Current().DeleteTopic(f.Ctx, "b"))
		f.Create("b", stele.TopicConfig{})
		f.ErrorIs(tx.Commit(f.Ctx), stele.ErrTopicDeleted)
		f.ErrorIs(tx.Commit(f.Ctx), stele.ErrRefused, "a loop that repeats Commit ends")
		f.finish(f.begin(next, "4"))
		f.Equal("1 2 3 4", f.Text("a"))
	})
}

func TestInputIsNeitherSkippedNorRepeated(t *testing.T) {
	run(t, 1, func(f *fixture) {
		invalid := new(*stele.InvalidError)
		f.Write("in", 0, feature.Words(feature.Count(0, 9))...)
		c, tr := f.join()
		f.begin(tr, "aborted", f.poll(c, 0)...).Abort()
		f.poll(c, 0)
		f.ErrorAs(f.begin(tr, "skips", f.poll(c, 3)...).Commit(f.Ctx), invalid)
		records := f.poll(c, 0)
		f.ErrorAs(tr.Begin().Consumed(records[0], records[2]), invalid)
		f.finish(f.begin(tr, "0 1 2", records...))
		f.poll(c, 3)
		f.ErrorAs(f.begin(tr, "repeats", records...).Commit(f.Ctx), invalid)
		f.ErrorContains(tr.Run(f.Ctx, func(ctx context.Context, tx *stele.Tx, r stele.ConsumerRecord) error {
			f.NoError(copyToBoth(ctx, tx, r))
			panic("boom")
		}), "boom")
		time.AfterFunc(time.Second, func() { _ = tr.Close(f.Ctx) })
		f.ErrorIs(tr.Run(f.Ctx, copyToBoth), stele.ErrClosed)
		f.requireOutput(feature.Count(0, 9))
	})
}

func TestTransformCompactedInput(t *testing.T) {
	run(t, 1, func(f *fixture) {
		f.Create("kv", stele.TopicConfig{Compact: true})
		for _, r := range feature.Words("x1 a1 x2 b1 c1 x3 x4 d1 x5") {
			r.Key = r.Value[:1]
			f.OK(f.Current().Accept(f.Ctx, "kv", r))
		}
		f.NoError(f.Current().FlushIngress(f.Ctx))
		f.NoError(f.Current().CompactTopic(f.Ctx, "kv"))
		cfg := groupConfig
		cfg.Topics = []string{"kv"}
		f.ErrorIs(f.Current().Transform(f.Within(3*time.Second), cfg, copyToBoth), context.DeadlineExceeded)
		f.requireOutput("a1 b1 c1 d1 x5")
	})
}

// Property: T3
func TestDelayedCommitOfAFormerOwner(t *testing.T) {
	run(t, 3, func(f *fixture) {
		f.Write("in", 0, feature.Words("0")...)
		c, tr := f.join()
		late := f.begin(tr, "late", f.poll(c, 0)...)
		plain := f.begin(f.transactor(stele.TransactorConfig{}), "1")
		f.Partition(0)
		f.ErrorIs(late.Commit(f.Within(time.Millisecond)), stele.ErrOutcomeUnknown)
		f.ErrorIs(plain.Commit(f.Within(time.Millisecond)), stele.ErrOutcomeUnknown)
		f.Via = 1
		c, tr = f.join()
		f.finish(f.begin(tr, "0", f.poll(c, 0)...))
		f.Heal()
		f.ErrorIs(late.Commit(f.Ctx), stele.ErrRevoked)
		f.finish(plain)
		f.requireOutput("0 1")
	})
}

func TestTransformThroughCrashes(t *testing.T) {
	longtest.Skip(t)
	run(t, 3, func(f *fixture) {
		f.Write("in", 0, feature.Words(feature.Count(0, 600))...)
		ctx, stop := context.WithCancel(f.Ctx)
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		for step := range 9 {
			i := step % 3
			if step >= 3 {
				time.Sleep(1500 * time.Millisecond)
				f.Kill(i)
				time.Sleep(time.Second)
				f.Restart(i)
			}
			node := f.Node(step % 3)
			running.Go(func() { _ = node.Transform(ctx, groupConfig, copyToBoth) })
		}
		f.Until("the records have arrived", func() bool { return strings.HasSuffix(f.Text("a"), "599") && strings.HasSuffix(f.Text("b"), "599") })
		f.requireOutput(feature.Count(0, 600))
	})
}

// A topic in its grace period refuses records, but may return. The output outlasts
// that, the trimming of its log entry, and a crash of every node.
//
// Property: T1, F4
func TestStuckTransactionTarget(t *testing.T) {
	longtest.Skip(t)
	run(t, 3, func(f *fixture) {
		tr := f.transactor(stele.TransactorConfig{Name: "t"})
		first, second := f.begin(tr, "1"), f.begin(tr, "full")
		f.NoError(first.Produce(f.Ctx, "b", feature.Padded("2", 2<<20)))
		f.NoError(f.Current().DeleteTopic(f.Ctx, "b", stele.WithGrace(time.Hour)))
		f.NoError(first.Commit(f.Ctx))
		f.ErrorIs(second.Commit(f.Ctx), stele.ErrBacklogFull)
		for _, size := range []int{stele.MaxTxSize - 100, 1 << 20, 1 << 20} {
			tx := tr.Begin()
			f.NoError(tx.Produce(f.Ctx, "a", feature.Padded("x", size)))
			f.finish(tx)
		}
		f.ErrorIs(first.Wait(f.Within(5*time.Second)), context.DeadlineExceeded)
		for i := range 3 {
			f.Restart(i)
		}
		f.OK(f.Current().UndeleteTopic(f.Ctx, "b"))
		f.Until("the records have arrived", func() bool { return f.Text("b") != "" })
		f.Equal([]string{"1 x x x", "1 2"}, []string{f.Text("a"), f.Text("b")})
	})
}

func TestDeletedTargetFreesTheBacklog(t *testing.T) {
	run(t, 1, func(f *fixture) {
		tr := f.transactor(stele.TransactorConfig{})
		first, second, third := f.begin(tr, "1"), f.begin(tr, "2"), f.begin(tr, "3")
		f.NoError(first.Produce(f.Ctx, "b", feature.Padded("x", 2<<20)))
		f.NoError(f.Current().DeleteTopic(f.Ctx, "b", stele.WithGrace(time.Hour)))
		f.NoError(first.Commit(f.Ctx))
		f.ErrorIs(second.Commit(f.Ctx), stele.ErrBacklogFull)
		f.OK(f.Current().UndeleteTopic(f.Ctx, "b"))
		f.finish(second)
		f.Equal("1 x 2", f.Text("b"))

		f.NoError(f.Current().DeleteTopic(f.Ctx, "b", stele.WithGrace(time.Hour)))
		f.NoError(third.Commit(f.Ctx))
		f.NoError(f.Current().DeleteTopic(f.Ctx, "b", stele.WithGrace(0)))
		f.ErrorIs(third.Wait(f.Ctx), stele.ErrTopicDeleted)
		f.Equal("1 2 3", f.Text("a"))
	})
}

func TestInvalidArguments(t *testing.T) {
	run(t, 1, func(f *fixture) {
		invalid, auto := new(*stele.InvalidError), groupConfig
		auto.AutoCommit = true
		_, err := f.Current().NewTransactor(f.Ctx, stele.TransactorConfig{Name: "a b"})
		f.ErrorAs(err, invalid)
		f.ErrorAs(f.Current().Transform(f.Ctx, auto, copyToBoth), invalid)
		f.ErrorAs(f.Current().Transform(f.Ctx, groupConfig, nil), invalid)
		f.ErrorAs(f.transactor(stele.TransactorConfig{}).Begin().Consumed(stele.ConsumerRecord{}), invalid)
	})
}

func TestCommitInAGrowingClusterSurvivesItsFirstNode(t *testing.T) {
	longtest.Skip(t)
	run(t, 1, func(f *fixture) {
		tx := f.transactor(stele.TransactorConfig{Name: "t"}).Begin()
		f.Add()
		f.Add()
		f.Until("three nodes vote", func() bool { return len(f.Current().Status().Metadata.Conf.Voters) == 3 })
		f.Create("wide", stele.TopicConfig{Replicas: 3})
		f.NoError(tx.Produce(f.Ctx, "wide", feature.Words("1")...))
		f.NoError(f.Current().DeleteTopic(f.Ctx, "wide", stele.WithGrace(time.Hour))) // holds the delivery back
		f.NoError(tx.Commit(f.Ctx))
		f.Kill(0)
		f.Via = 1
		f.OK(f.Current().UndeleteTopic(f.Ctx, "wide"))
		f.Until("the records have arrived", func() bool { return f.Text("wide") == "1" })
	})
}
