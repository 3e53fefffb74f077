//go:build integration

package mirror

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/backup"
)

// A device's topic can have been on two disks with different records, without the centre knowing that. These tests restore
// such devices, and others that look alike but must repeat nothing.

// A reimaging is a device whose old disk has delivered "a" and kept "unsent", and whose new disk has "x y z".
type reimaging struct {
	centre, device *site
	oldDisk        []byte // a backup
}

func (w *world) reimage(centre *site) reimaging {
	device := w.device(one)
	image := device.disk.Image(simfs.Kill)
	device.put("a")
	stop := device.pushTo(centre)
	centre.expect("a")
	_ = stop()

	device.put("unsent")
	file := device.backUp()
	device.Current().Abort()

	device = w.boot(image)
	device.put("x y z")
	return reimaging{centre, device, file}
}

// deliverNewDisk forgets the old disk, and delivers the new one.
func (r reimaging) deliverNewDisk() {
	r.centre.forget(r.device)
	stop := r.device.pushTo(r.centre)
	r.centre.expect("a x y z")
	_ = stop()
}

// restoreDevice restores the device from a backup, and starts its mirror.
func (r reimaging) restoreDevice(file []byte) {
	r.device.replaceWith(file)
	r.device.pushTo(r.centre)
}

func TestARestoredCentreSkipsNothingAfterAReimaging(t *testing.T) {
	t.Run("from a backup", func(t *testing.T) {
		run(t, func(w *world) {
			r := w.reimage(w.centre(1, one))
			r.deliverNewDisk()
			r.centre.replaceWith(r.centre.backUp())

			r.restoreDevice(r.oldDisk)
			r.centre.expect("a x y z a unsent")
		})
	})

	t.Run("from an archive", func(t *testing.T) {
		run(t, func(w *world) {
			r := w.reimage(w.centre(1, one))
			r.deliverNewDisk()

			store := new(bucket.Memory)
			a, err := archive.Start(r.centre.Ctx, r.centre.Current(), store, archive.Config{})
			require.NoError(w, err)
			require.NoError(w, archive.Sync(r.centre.Ctx, r.centre.Current()))
			point, err := archive.Find(r.centre.Ctx, store, archive.Query{})
			require.NoError(w, err)
			a.Close()
			r.centre.Kill(0)

			r.centre = w.cluster("centre", 1)
			r.centre.OK(archive.Restore(r.centre.Ctx, r.centre.Current(), store, point, backup.RestoreConfig{}))
			r.restoreDevice(r.oldDisk)
			r.centre.expect("a x y z a unsent")
		})
	})

	// The centre is back at the mark of the old disk, and the device's backup is of the new one.
	t.Run("from before the forgetting", func(t *testing.T) {
		run(t, func(w *world) {
			centre := w.centre(1, one)
			device := w.device(one)
			image := device.disk.Image(simfs.Kill)
			device.put("a b c")
			device.pushTo(centre)
			centre.expect("a b c")
			device.Current().Abort()
			before := centre.backUp()

			device = w.boot(image)
			device.put("x")
			centre.forget(device)
			stop := device.pushTo(centre)
			centre.expect("a b c x")
			_ = stop()

			centre.replaceWith(before)
			device.replaceWith(device.backUp())
			device.pushTo(centre)
			centre.expect("a b c x")
		})
	})
}

func TestAReimagingThatWasForgottenAtVersion10SkipsNothing(t *testing.T) {
	for name, then := range map[string]uint64{"upgraded since": since.MirrorReports, "still there": since.MirrorStreams} {
		t.Run(name, func(t *testing.T) {
			run(t, func(w *world) {
				version := uint64(since.MirrorStreams)
				r := w.reimage(w.centre(1, one, func(c *stele.Config) { c.MaxVersion = version }))
				r.deliverNewDisk()

				version = then
				r.centre.Restart(0)
				r.centre.WaitReady()
				r.centre.OK(r.centre.Current().Internals().Await(r.centre.Ctx, "test", then))

				r.restoreDevice(r.oldDisk)
				r.centre.expect("a x y z a unsent")
			})
		})
	}
}

func TestAReimagingThatTheCentreNeverSawSkipsNothing(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		device := w.device(one)
		image := device.disk.Image(simfs.Kill)
		device.put("unsent")
		file := device.backUp()
		device.Current().Abort()

		device = w.boot(image)
		device.put("x y z")
		device.pushTo(centre)
		centre.expect("x y z")

		device.replaceWith(file)
		centre.expect("x y z unsent")
	})
}

func TestAReimagingRepeatsNothingOfABackupThatWasDelivered(t *testing.T) {
	run(t, func(w *world) {
		r := w.reimage(w.centre(1, one))
		r.deliverNewDisk()
		file := r.device.backUp()
		r.device.put("lost")
		stop := r.device.pushTo(r.centre)
		r.centre.expect("a x y z lost")
		_ = stop()
		r.centre.replaceWith(r.centre.backUp())

		r.restoreDevice(file)
		r.device.put("new")
		r.centre.expect("a x y z lost new")
	})
}

// Compaction has removed the record before the mark, so the one before that must tell.
func TestARestoredSourceWithAGapAtItsMarkContinuesOnlyInItsOwnHistory(t *testing.T) {
	cases := map[string]struct {
		reimaged bool
		want     string
	}{
		"one disk":  {want: "a b c d d"},
		"two disks": {reimaged: true, want: "w x y z a b c d"},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			run(t, func(w *world) {
				centre := w.centre(1, one)
				device := w.device(compacted)
				image := device.disk.Image(simfs.Kill)
				device.Write(readings, 0, feature.Keyed("a b c d")...)

				sender := device
				if c.reimaged {
					sender = w.boot(image)
					sender.Write(readings, 0, feature.Keyed("w x y z")...)
				}
				stop := sender.pushTo(centre)
				centre.awaitCount(4)
				_ = stop()

				device.writeAndCompact(feature.Keyed("d")...)
				device.replaceWith(device.backUp())
				device.pushTo(centre)
				centre.expect(c.want)
			})
		})
	}
}

func TestARestoredSourceThatKeepsNoDeliveredRecordLosesNothing(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		device := w.device(one)
		device.put("a b")
		device.pushTo(centre)
		centre.expect("a b")
		device.deleteBefore(2)
		file := device.backUp()
		device.put("x")
		centre.expect("a b x")

		device.replaceWith(file)
		device.put("c")
		centre.expect("a b x c")
		require.Empty(w, header(centre.Read(readings)[3], headerLost))
	})
}

// restoreBehindRemoval restores a device from a backup that ends with "a b", once the centre has removed those and
// has "x". The device then writes "new".
func (w *world) restoreBehindRemoval() (centre, device *site, oldID string) {
	centre = w.centre(1, one)
	device = w.device(one)
	device.put("a b")
	file := device.backUp()
	stop := device.pushTo(centre)
	centre.expect("a b")
	device.put("x") // in a batch of its own, or the centre could still read the others
	centre.expect("a b x")
	centre.deleteBefore(2)
	_ = stop()

	old, err := device.Current().DescribeTopic(device.Ctx, readings)
	require.NoError(w, err)
	device.replaceWith(file)
	device.put("new")
	return centre, device, old.Incarnation.String()
}

func TestABackupWhoseLastRecordTheCentreHasRemovedStopsItsMirror(t *testing.T) {
	run(t, func(w *world) {
		centre, device, oldID := w.restoreBehindRemoval()
		stop := device.pushTo(centre)
		device.expectRefusal("before offset 2", oldID, "stele trim")
		centre.expect("x")

		// The centre's operator sees it too.
		sources, err := Sources(centre.Ctx, centre.Current(), readings)
		require.NoError(w, err)
		require.Equal(w, "refused", sources[0].Stopped)
		require.Contains(w, sources[0].Detail, "forget that id")

		// A new sender finds the stream open, and stops as well.
		_ = stop()
		device.pushTo(centre)
		device.expectRefusal("before offset 2")
		centre.expect("x")

		device.deleteBefore(2)
		centre.expect("x new")
		require.Empty(w, header(centre.Read(readings)[1], headerLost))
		require.Nil(w, device.problem("mirror_refused"))
	})
}

func TestARestoredCentreStopsTheDevicesThatHaveFinishedItsJobs(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		device := w.device(one)
		q, err := device.Current().CreateQueue(device.Ctx, readings, "q", stele.QueueConfig{DeleteFinished: true})
		require.NoError(w, err)
		device.start(centre.dial().Pull, Config{})

		centre.put("a")
		file := centre.backUp()
		centre.put("x")
		device.expect("a x")
		jobs, err := q.Receive(device.Ctx, 2)
		require.NoError(w, err)
		require.NoError(w, q.Ack(device.Ctx, jobs...))
		device.expect("")

		centre.replaceWith(file)
		centre.put("new")
		device.expectRefusal("before offset 1")
		device.expect("")

		centre.deleteBefore(1)
		device.expect("new")
	})
}

func TestAMirrorThatWaitsForATrimStillCountsTheRecordsThatItNeverSent(t *testing.T) {
	run(t, func(w *world) {
		centre, device, _ := w.restoreBehindRemoval()
		device.pushTo(centre)
		device.expectRefusal("before offset 2")

		device.put("newer")
		device.deleteBefore(3)
		centre.expect("x newer")
		require.Equal(w, "1", header(centre.Read(readings)[1], headerLost))
	})
}

func TestABackupOfAnotherDiskSkipsNothingThatTheCentreMayHaveRemoved(t *testing.T) {
	run(t, func(w *world) {
		r := w.reimage(w.centre(1, one))
		r.deliverNewDisk()
		r.centre.deleteBefore(3)
		old, err := r.device.Current().DescribeTopic(r.device.Ctx, readings)
		require.NoError(w, err)

		r.restoreDevice(r.oldDisk)
		r.device.expectRefusal("before offset 2", "stele mirror forget")
		r.centre.expect("z")

		r.centre.forgetID("shop", old.Incarnation)
		r.centre.expect("z a unsent")
	})
}

func TestARestoredSourceStopsIfCompactionHasRemovedItsLastRecordFromTheCentre(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, compacted)
		device := w.device(one)
		device.Write(readings, 0, feature.Keyed("a b")...)
		file := device.backUp()
		device.pushTo(centre)
		centre.expect("a b")
		device.Write(readings, 0, feature.Keyed("b")...)
		centre.awaitCount(3)
		require.NoError(w, centre.Current().CompactTopic(centre.Ctx, readings))

		device.replaceWith(file)
		device.expectRefusal("before offset 2")
		require.EqualValues(w, 3, centre.count())
	})
}

func TestARestoredSourceGoesOnWhereTheCentresRemovalsHideNothing(t *testing.T) {
	cases := map[string]struct {
		afterBackup string
		remove      stele.Offset
		want        string
	}{
		"the backup has the last record that was copied": {remove: 2, want: "new"},
		"the centre has the backup's last record":        {afterBackup: "x", remove: 1, want: "b x new"},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			run(t, func(w *world) {
				centre := w.centre(1, one)
				device := w.device(one)
				device.put("a b")
				file := device.backUp()
				device.put(c.afterBackup)
				device.pushTo(centre)
				centre.awaitCount(device.count())
				centre.deleteBefore(c.remove)

				device.replaceWith(file)
				device.put("new")
				centre.expect(c.want)
			})
		})
	}
}

func TestARestoredSourceRepeatsNothingBehindTheRecordsOfOthers(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(3, one)
		device := w.device(one)
		device.put("a")
		file := device.backUp()
		device.put("x")
		device.pushTo(centre)
		centre.expect("a x")

		// The search begins among these, and needs several requests for the large ones.
		const small, large = 2000, 40
		const others = small + large
		centre.put(strings.Repeat("other ", small))
		for range large {
			centre.Write(readings, 0, stele.Record{Value: noise(400 << 10)})
		}

		device.replaceWith(file)
		device.put("b")
		centre.awaitCount(2 + others + 1)
		require.Equal(w, "b", string(centre.Read(readings)[2+others].Value))
	})
}
