//go:build integration

package mirror

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
)

// trafficIn returns the bytes that cross the uplink in some time.
func (w *world) trafficIn(d time.Duration) int64 {
	before := w.traffic()
	time.Sleep(d)
	return w.traffic() - before
}

func (w *world) traffic() int64 {
	sent, received := w.network.Traffic(uplink)
	return sent + received
}

// large is a record that fills a batch of its own.
func large() stele.Record { return stele.Record{Value: noise(500_000)} }

func TestPullDownloadsEachBatchOnce(t *testing.T) {
	run(t, func(w *world) {
		const records = 5
		centre := w.centre(1, one)
		device := w.device(one)
		remote := centre.dial()

		for i := range records {
			stop := device.start(remote.Pull, Config{})
			centre.Write(readings, 0, large())
			device.awaitCount(int64(2*i + 1))
			centre.Write(readings, 0, large())
			device.awaitCount(int64(2*i + 2))
			_ = stop()
		}
		require.Less(w, w.traffic(), int64(2*records*500_000*105/100))
	})
}

func TestPullFinishesOnALinkThatKeepsDropping(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, func(w *world) {
		const records = 4
		centre := w.centre(1, one)
		device := w.device(one)
		for range records {
			centre.Write(readings, 0, stele.Record{Value: noise(900_000)}) // 28 s of the link
		}

		w.network.SetLink(uplink, offline)
		device.start(centre.dial().Pull, Config{})
		for range records {
			w.network.SetLink(uplink, thin(256))
			time.Sleep(50 * time.Second)
			w.network.SetLink(uplink, offline)
			time.Sleep(time.Minute)
		}
		require.EqualValues(w, records, device.count())
	})
}

// fillDisk leaves less free space than a node reserves.
func fillDisk(t *testing.T, disk *simfs.FS) {
	usage, err := disk.GetDiskUsage("")
	require.NoError(t, err)
	disk.SetSize(int64(usage.UsedBytes) + 1<<20)
	time.Sleep(10 * time.Second) // for the node to notice
}

func TestABlockedMirrorCostsLittleMoreThanAnIdleOne(t *testing.T) {
	longtest.Skip(t)
	small := stele.TopicConfig{Partitions: 1, MaxRecordBytes: 4096}
	cases := map[string]struct {
		direction direction
		fullDisk  bool
	}{
		"Push to a full disk":      {push, true},
		"Pull to a full disk":      {pull, true},
		"Push of a refused record": {push, false},
		"Pull of a refused record": {pull, false},
	}

	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			run(t, func(w *world) {
				disk := simfs.New(3)
				centre := w.cluster("centre", 1, func(cfg *stele.Config) { cfg.FS = disk })
				centre.disk = disk
				device := w.boot(simfs.New(1))

				remote := centre.dial()
				from, to, call := device, centre, remote.Push
				if c.direction == pull {
					from, to, call = centre, device, remote.Pull
				}
				from.Create(readings, one)
				if c.fullDisk {
					to.Create(readings, one)
				} else {
					to.Create(readings, small)
				}

				device.start(call, Config{})
				from.put("a")
				to.expect("a")
				time.Sleep(time.Minute)
				idle := w.trafficIn(20 * time.Minute)

				if c.fullDisk {
					fillDisk(w.T, to.disk)
				}
				from.Write(readings, 0, large())
				time.Sleep(10 * time.Minute)
				blocked := w.trafficIn(20 * time.Minute)
				w.Logf("%d B while idle, and %d B while blocked", idle, blocked)
				require.EqualValues(w, 1, to.count())
				require.LessOrEqual(w, blocked, 2*idle)

				if c.fullDisk {
					to.disk.SetSize(1 << 40)
				} else {
					to.OK(to.Current().UpdateTopic(to.Ctx, readings, func(c *stele.TopicConfig) { c.MaxRecordBytes = 1 << 20 }))
				}
				require.Less(w, to.drain(2), maxBlockedPause+10*time.Second)
			})
		})
	}
}
