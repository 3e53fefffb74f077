//go:build integration

package clustertest

import (
	"testing"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

func TestFullDiskRefusesWithRetry(t *testing.T) {
	var disk *simfs.FS
	run(t, 1, func(f *fixture) {
		tx := f.begin(f.transactor(stele.TransactorConfig{}), "1")
		usage, err := disk.GetDiskUsage("/")
		f.NoError(err)
		disk.SetSize(int64(usage.UsedBytes) + 1<<20)
		time.Sleep(2 * time.Second)
		f.ErrorIs(tx.Commit(f.Ctx), stele.ErrBacklogFull)
		_, err = f.Current().Accept(f.Ctx, "a", feature.Words("x")...)
		f.ErrorAs(err, new(*stele.DiskFullError))
		disk.SetSize(1 << 30)
		time.Sleep(2 * time.Second)
		f.finish(tx)
		f.requireOutput("1")
	}, func(cfg *stele.Config) { disk, cfg.DiskReserve = cfg.FS.(*simfs.FS), 4<<20 })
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
		f.NoError(f.Current().FlushIngress(f.Ctx))
		f.requireOutput("1 2")
		f.Equal("accepted", f.Text("in"))
	}, func(cfg *stele.Config) {
		if beforeStart != nil {
			beforeStart(*cfg)
		}
	})
}
