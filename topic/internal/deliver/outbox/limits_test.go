package outbox_test

import (
	"testing"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
)

func TestPipelinesNeedVersion4(t *testing.T) {
	run(t, 1, func(f *fixture) {
		_, err := f.node().Accept(f.ctx, "a", words("x")...)
		f.ErrorAs(err, new(*stele.ClusterVersionError))
		_, err = f.node().NewTransactor(f.ctx, stele.TransactorConfig{})
		f.ErrorAs(err, new(*stele.ClusterVersionError))
	}, func(cfg *stele.Config) { cfg.MaxVersion = 3 })
}

func TestFullDiskRefusesWithRetry(t *testing.T) {
	var disk *simfs.FS
	run(t, 1, func(f *fixture) {
		tx := f.begin(f.transactor(stele.TransactorConfig{}), "1")
		usage, err := disk.GetDiskUsage("/")
		f.NoError(err)
		disk.SetSize(int64(usage.UsedBytes) + 1<<20)
		time.Sleep(2 * time.Second)
		f.ErrorIs(tx.Commit(f.ctx), stele.ErrBacklogFull)
		_, err = f.node().Accept(f.ctx, "a", words("x")...)
		f.ErrorAs(err, new(*stele.DiskFullError))
		disk.SetSize(1 << 30)
		time.Sleep(2 * time.Second)
		f.finish(tx)
		f.requireOutput("1")
	}, func(cfg *stele.Config) { disk, cfg.DiskReserve = cfg.FS.(*simfs.FS), 4<<20 })
}

func TestCommitInAGrowingClusterSurvivesItsFirstNode(t *testing.T) {
	longtest.Skip(t)
	run(t, 1, func(f *fixture) {
		tx := f.transactor(stele.TransactorConfig{Name: "t"}).Begin()
		f.Add()
		f.Add()
		f.await(func() bool { return len(f.node().Status().Metadata.Conf.Voters) == 3 })
		f.create("wide", stele.TopicConfig{Replicas: 3})
		f.NoError(tx.Produce(f.ctx, "wide", words("1")...))
		f.NoError(f.node().DeleteTopic(f.ctx, "wide", stele.WithGrace(time.Hour))) // holds the delivery back
		f.NoError(tx.Commit(f.ctx))
		f.Kill(0)
		f.via = 1
		f.ok(f.node().UndeleteTopic(f.ctx, "wide"))
		f.await(func() bool { return f.read("wide") == "1" })
	})
}
