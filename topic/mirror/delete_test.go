//go:build integration

package mirror

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
)

var deleting = Config{Name: "shop", DeleteDelivered: true}

func TestOnlyDeliveredRecordsAreDeleted(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		device := w.device(one)
		device.put("a b")
		stop := device.start(centre.dial().Push, deleting)
		device.expect("")

		w.network.SetLink(uplink, offline)
		device.put("c")
		time.Sleep(3 * deleteEvery)
		require.Equal(w, "c", device.Text(readings))
		_ = stop()

		w.network.SetLink(uplink, thin(1000))
		device.start(centre.dial().Push, deleting)
		device.expect("")
		centre.expect("a b c")
		require.Empty(w, header(centre.Read(readings)[2], headerLost))
	})
}

func TestADivergedSourceKeepsItsRecords(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		device := w.device(one)
		old := device.disk.Image(simfs.Kill)
		device.put("a b")
		device.start(centre.dial().Push, deleting)
		device.expect("")
		device.Current().Abort()

		device = w.boot(old)
		device.put("c d e")
		device.start(centre.dial().Push, deleting)
		device.expectRefusal("the source lacks")
		time.Sleep(2 * deleteEvery)
		require.Equal(w, "c d e", device.Text(readings))
	})
}

func TestACompactedSourceIsCopiedButNotDeleted(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		device := w.device(compacted)
		device.Write(readings, 0, feature.Keyed("a")...)
		device.start(centre.dial().Push, deleting)
		centre.expect("a")
		device.expectRefusal("DeleteDelivered")
		require.Equal(w, "a", device.Text(readings))
	})
}

func TestAFullCardRecoversOnceItsRecordsAreDelivered(t *testing.T) {
	longtest.Skip(t)
	run(t, func(w *world) {
		centre := w.centre(1, one)
		device := w.device(one)
		for range 20 {
			device.Write(readings, 0, large())
		}
		usage, err := device.disk.GetDiskUsage("")
		require.NoError(w, err)
		device.disk.SetSize(int64(usage.UsedBytes) + 256<<20 + 5<<20) // the default reserve, and a little

		producer, err := device.Current().NewProducer(stele.ProducerConfig{})
		require.NoError(w, err)
		write := func() error {
			ctx, cancel := context.WithTimeout(device.Ctx, 5*time.Second)
			defer cancel()
			_, err := producer.Produce(ctx, readings, large())
			return err
		}
		for err == nil {
			err = write()
		}
		require.ErrorAs(w, err, new(*stele.DiskFullError))

		device.Current().Abort()
		device = w.boot(device.disk.Image(simfs.Kill))
		producer, err = device.Current().NewProducer(stele.ProducerConfig{})
		require.NoError(w, err)
		require.ErrorAs(w, write(), new(*stele.DiskFullError))

		device.start(centre.dial().Push, deleting)
		centre.drain(int(device.count()))
		time.Sleep(2 * deleteEvery)
		require.NoError(w, write())
	})
}
