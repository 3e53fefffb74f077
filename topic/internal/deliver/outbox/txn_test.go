package outbox_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

func TestCommitAbortAndFence(t *testing.T) {
	run(t, 1, func(f *fixture) {
		old := f.transactor(stele.TransactorConfig{Name: "t"})
		tx := f.begin(old, "1 2")
		f.ErrorIs(tx.Wait(f.ctx), stele.ErrRefused)
		f.finish(tx)
		tx.Abort()
		f.finish(tx)
		f.ErrorIs(tx.Produce(f.ctx, "a"), stele.ErrTxDone)
		tx = f.begin(old, "aborted")
		tx.Abort()
		f.ErrorIs(tx.Commit(f.ctx), stele.ErrTxDone)

		tx = f.begin(old, "fenced")
		next := f.transactor(stele.TransactorConfig{Name: "t"})
		f.ErrorIs(tx.Commit(f.ctx), stele.ErrTransactorFenced)
		f.ErrorIs(tx.Commit(f.ctx), stele.ErrRefused)
		f.NoError(old.Close(f.ctx))
		f.ErrorIs(old.Begin().Commit(f.ctx), stele.ErrClosed)
		f.finish(next.Begin())
		f.finish(f.begin(next, "3"))
		f.requireOutput("1 2 3")

		tx = f.begin(next, "torn")
		f.NoError(f.node().DeleteTopic(f.ctx, "b"))
		f.create("b", stele.TopicConfig{})
		f.ErrorIs(tx.Commit(f.ctx), stele.ErrTopicDeleted)
		f.finish(f.begin(next, "4"))
		f.Equal("1 2 3 4", f.read("a"))
	})
}

func TestRefusalsChangeNothing(t *testing.T) {
	run(t, 1, func(f *fixture) {
		f.create("kv", stele.TopicConfig{Compact: true})
		tx := f.begin(f.transactor(stele.TransactorConfig{}), "1")
		accept := func(ctx context.Context, topic string, partition uint32, records ...stele.Record) error {
			_, err := f.node().AcceptTo(ctx, topic, partition, records...)
			return err
		}
		for limit, write := range map[int]func(context.Context, string, uint32, ...stele.Record) error{stele.MaxTxSize: tx.ProduceTo, 16 << 20: accept} {
			x := words("x")[0]
			f.ErrorIs(write(f.ctx, "none", 0, x), stele.ErrTopicNotFound)
			f.ErrorIs(write(f.ctx, "+coord", 0, x), stele.ErrRefused)
			f.ErrorIs(write(f.ctx, "kv", 0, x), stele.ErrKeyRequired)
			var none context.Context
			f.ErrorIs(write(none, "a", 0, x), stele.ErrRefused)
			f.ErrorIs(write(f.within(0), "a", 0, x), stele.ErrRetry)
			f.ErrorAs(write(f.ctx, "a", 1, x), new(*stele.NoPartitionError))
			f.ErrorAs(write(f.ctx, "a", 0, x, padded("x", limit)), new(*stele.TooLargeError))
			f.ErrorAs(write(f.ctx, "a", 0, words("x invalid")...), new(*stele.ValidationError))
		}
		f.finish(tx)
		f.NoError(f.node().FlushIngress(f.ctx))
		f.requireOutput("1")

		invalid, auto := new(*stele.InvalidError), groupConfig
		auto.AutoCommit = true
		_, err := f.node().NewTransactor(f.ctx, stele.TransactorConfig{Name: "a b"})
		f.ErrorAs(err, invalid)
		f.ErrorAs(f.node().Transform(f.ctx, auto, copyToBoth), invalid)
		f.ErrorAs(f.node().Transform(f.ctx, groupConfig, nil), invalid)
		f.ErrorAs(f.transactor(stele.TransactorConfig{}).Begin().Consumed(stele.ConsumerRecord{}), invalid)
	})
}

func TestInputIsNeitherSkippedNorRepeated(t *testing.T) {
	run(t, 1, func(f *fixture) {
		invalid := new(*stele.InvalidError)
		f.accept("in", numbers(9))
		c, tr := f.join()
		f.begin(tr, "aborted", f.poll(c, 0)...).Abort()
		f.poll(c, 0)
		f.ErrorAs(f.begin(tr, "skips", f.poll(c, 3)...).Commit(f.ctx), invalid)
		records := f.poll(c, 0)
		f.ErrorAs(tr.Begin().Consumed(records[0], records[2]), invalid)
		f.finish(f.begin(tr, "0 1 2", records...))
		f.poll(c, 3)
		f.ErrorAs(f.begin(tr, "repeats", records...).Commit(f.ctx), invalid)
		f.ErrorContains(tr.Run(f.ctx, func(ctx context.Context, tx *stele.Tx, r stele.ConsumerRecord) error {
			f.NoError(copyToBoth(ctx, tx, r))
			panic("boom")
		}), "boom")
		time.AfterFunc(time.Second, func() { _ = tr.Close(f.ctx) })
		f.ErrorIs(tr.Run(f.ctx, copyToBoth), stele.ErrClosed)
		f.requireOutput(numbers(9))
	})
}

func TestTransformCompactedInput(t *testing.T) {
	run(t, 1, func(f *fixture) {
		f.create("kv", stele.TopicConfig{Compact: true})
		for _, r := range words("x1 a1 x2 b1 c1 x3 x4 d1 x5") {
			r.Key = r.Value[:1]
			f.ok(f.node().Accept(f.ctx, "kv", r))
		}
		f.NoError(f.node().FlushIngress(f.ctx))
		f.NoError(f.node().CompactTopic(f.ctx, "kv"))
		cfg := groupConfig
		cfg.Topics = []string{"kv"}
		f.ErrorIs(f.node().Transform(f.within(3*time.Second), cfg, copyToBoth), context.DeadlineExceeded)
		f.requireOutput("a1 b1 c1 d1 x5")
	})
}

// Property: T3
func TestDelayedCommitOfAFormerOwner(t *testing.T) {
	run(t, 3, func(f *fixture) {
		f.accept("in", "0")
		c, tr := f.join()
		late := f.begin(tr, "late", f.poll(c, 0)...)
		plain := f.begin(f.transactor(stele.TransactorConfig{}), "1")
		f.Partition(0)
		f.ErrorIs(late.Commit(f.within(time.Millisecond)), stele.ErrOutcomeUnknown)
		f.ErrorIs(plain.Commit(f.within(time.Millisecond)), stele.ErrOutcomeUnknown)
		f.via = 1
		c, tr = f.join()
		f.finish(f.begin(tr, "0", f.poll(c, 0)...))
		f.Heal()
		f.ErrorIs(late.Commit(f.ctx), stele.ErrRevoked)
		f.finish(plain)
		f.requireOutput("0 1")
	})
}

func TestTransformThroughCrashes(t *testing.T) {
	longtest.Skip(t)
	run(t, 3, func(f *fixture) {
		f.NoError(f.accept("in", numbers(600)).Wait(f.ctx))
		ctx, stop := context.WithCancel(f.ctx)
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		for step := range 9 {
			if i := step % 3; step >= 3 {
				time.Sleep(1500 * time.Millisecond)
				f.Kill(i)
				time.Sleep(time.Second)
				f.Restart(i)
			}
			node := f.Node(step % 3)
			running.Go(func() { _ = node.Transform(ctx, groupConfig, copyToBoth) })
		}
		f.await(func() bool { return strings.HasSuffix(f.read("a"), "599") && strings.HasSuffix(f.read("b"), "599") })
		f.requireOutput(numbers(600))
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
		f.NoError(first.Produce(f.ctx, "b", padded("2", 2<<20)))
		f.NoError(f.node().DeleteTopic(f.ctx, "b", stele.WithGrace(time.Hour)))
		f.NoError(first.Commit(f.ctx))
		f.ErrorIs(second.Commit(f.ctx), stele.ErrBacklogFull)
		for _, size := range []int{stele.MaxTxSize - 100, 1 << 20, 1 << 20} {
			tx := tr.Begin()
			f.NoError(tx.Produce(f.ctx, "a", padded("x", size)))
			f.finish(tx)
		}
		f.ErrorIs(first.Wait(f.within(5*time.Second)), context.DeadlineExceeded)
		for i := range 3 {
			f.Restart(i)
		}
		f.ok(f.node().UndeleteTopic(f.ctx, "b"))
		f.await(func() bool { return f.read("b") != "" })
		f.Equal([]string{"1 x x x", "1 2"}, []string{f.read("a"), f.read("b")})
	})
}

func TestDeletedTargetFreesTheBacklog(t *testing.T) {
	run(t, 1, func(f *fixture) {
		tr := f.transactor(stele.TransactorConfig{})
		first, second, third := f.begin(tr, "1"), f.begin(tr, "2"), f.begin(tr, "3")
		f.NoError(first.Produce(f.ctx, "b", padded("x", 2<<20)))
		f.NoError(f.node().DeleteTopic(f.ctx, "b", stele.WithGrace(time.Hour)))
		f.NoError(first.Commit(f.ctx))
		f.ErrorIs(second.Commit(f.ctx), stele.ErrBacklogFull)
		f.ok(f.node().UndeleteTopic(f.ctx, "b"))
		f.finish(second)
		f.Equal("1 x 2", f.read("b"))

		f.NoError(f.node().DeleteTopic(f.ctx, "b", stele.WithGrace(time.Hour)))
		f.NoError(third.Commit(f.ctx))
		f.NoError(f.node().DeleteTopic(f.ctx, "b", stele.WithGrace(0)))
		f.ErrorIs(third.Wait(f.ctx), stele.ErrTopicDeleted)
		f.Equal("1 2 3", f.read("a"))
	})
}

func TestPipelinesContinueAfterForcedRecovery(t *testing.T) {
	longtest.Skip(t)
	var beforeStart func(stele.Config)
	run(t, 3, func(f *fixture) {
		f.finish(f.begin(f.transactor(stele.TransactorConfig{Name: "t"}), "1"))
		time.Sleep(2 * time.Second)
		f.Kill(1)
		f.Kill(2)
		f.accept("in", "accepted")
		beforeStart = func(cfg stele.Config) { testcluster.RecoverDir(t, cfg) }
		f.Restart(0)
		f.finish(f.begin(f.transactor(stele.TransactorConfig{Name: "t"}), "2"))
		f.NoError(f.node().FlushIngress(f.ctx))
		f.requireOutput("1 2")
		f.Equal("accepted", f.read("in"))
	}, func(cfg *stele.Config) {
		if beforeStart != nil {
			beforeStart(*cfg)
		}
	})
}
