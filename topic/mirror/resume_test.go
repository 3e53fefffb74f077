//go:build integration

package mirror

import (
	"bytes"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/backup"
)

// In these tests, one side loses or replaces its data.

func TestADestinationThatHasExpiredItsRecordsKeepsThePosition(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(3, stele.TopicConfig{Partitions: 1, Retention: stele.Retention{Age: time.Minute}})
		device := w.device(one)
		device.put("a b")
		stop := device.pushTo(centre)
		centre.expect("a b")
		_ = stop()

		time.Sleep(5 * time.Minute)
		for i := range centre.Len() {
			centre.Restart(i)
		}
		centre.WaitReady()

		device.put("c")
		device.pushTo(centre)
		centre.expect("c")
		require.EqualValues(w, 3, centre.count())
	})
}

func TestAWipedSourceIsANewStream(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		for _, words := range []string{"a b c", "d"} {
			device := w.device(one)
			device.put(words)
			device.pushTo(centre)
			time.Sleep(10 * time.Second)
		}
		centre.expect("a b c d")
	})
}

func TestARestoredDestinationGetsExactlyWhatItLacks(t *testing.T) {
	for _, how := range []string{"backup", "archive"} {
		t.Run(how, func(t *testing.T) {
			run(t, func(w *world) {
				const each = 100
				centre := w.centre(3, stele.TopicConfig{Partitions: 3})
				device := w.device(stele.TopicConfig{Partitions: 2})
				store := new(bucket.Memory)
				a, err := archive.Start(centre.Ctx, centre.Current(), store, archive.Config{})
				require.NoError(w, err)
				defer a.Close()

				// The cuts are taken while the mirror is busy.
				device.pushTo(centre)
				var writer sync.WaitGroup
				writer.Go(func() {
					for i := range 2 * each {
						device.Write(readings, uint32(i%2), feature.Words(fmt.Sprint(i))...)
						time.Sleep(100 * time.Millisecond)
					}
				})
				time.Sleep(8 * time.Second)
				var file bytes.Buffer
				centre.OK(backup.Write(centre.Ctx, centre.Current(), &file, backup.Config{}))
				require.NoError(w, archive.Sync(centre.Ctx, centre.Current()))
				point, err := archive.Find(centre.Ctx, store, archive.Query{})
				require.NoError(w, err)
				writer.Wait()
				centre.awaitCount(2 * each)
				homes := centre.homes()

				// The mirror keeps running, and has nothing new to send.
				a.Close()
				for i := range centre.Len() {
					centre.Kill(i)
				}
				next := w.cluster("centre", 3)
				if how == "backup" {
					next.OK(backup.Restore(next.Ctx, next.Current(), backup.RestoreConfig{}, &file))
				} else {
					next.OK(archive.Restore(next.Ctx, next.Current(), store, point, backup.RestoreConfig{}))
				}
				require.InDelta(w, each, next.count(), each/2)

				next.OK(next.Current().AddPartitions(next.Ctx, readings, 5))
				next.awaitCount(2 * each)
				require.Equal(w, homes, next.homes())
			})
		})
	}
}

func TestOnlyABackupWithMirrorsHasTheNewVersion(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		centre.Create("plain", one)
		device := w.device(one)
		device.put("a")
		device.pushTo(centre)
		centre.expect("a")

		for topic, version := range map[string]byte{"plain": 2, readings: 6} {
			var file bytes.Buffer
			centre.OK(backup.Write(centre.Ctx, centre.Current(), &file, backup.Config{Topics: []string{topic}}))
			require.Equal(w, version, file.Bytes()[len("STELEBAK")], topic)

			older := w.cluster("older-"+topic, 1, func(c *stele.Config) { c.MaxVersion = 9 })
			_, err := backup.Restore(older.Ctx, older.Current(), backup.RestoreConfig{}, &file)
			if topic == readings {
				require.ErrorAs(w, err, new(*stele.ClusterVersionError))
			} else {
				require.NoError(w, err)
			}
		}
	})
}

// rollBack returns a cluster of one node, and a function that saves its disk. The result of that restarts the node on the copy.
func (w *world) rollBack() (_ *site, save func() (restore func())) {
	disk := simfs.New(1)
	s := w.centre(1, one, func(c *stele.Config) { c.FS = disk })
	return s, func() func() {
		old := disk.Image(simfs.Kill)
		return func() {
			disk = old
			s.Restart(0)
			s.WaitReady()
		}
	}
}

func TestADestinationOnAnOlderDiskGetsWhatItLacks(t *testing.T) {
	for name, more := range map[string]string{"busy": "c", "idle": ""} {
		t.Run(name, func(t *testing.T) {
			run(t, func(w *world) {
				centre, save := w.rollBack()
				device := w.device(one)
				device.put("a")
				device.pushTo(centre)
				centre.expect("a")

				restore := save()
				device.put("b")
				centre.expect("a b")
				restore()
				time.Sleep(5 * time.Second) // for the client to connect, so that no call fails

				if more != "" {
					device.put(more)
					require.Less(w, centre.drain(3), 10*time.Second, "a rejected request shows the loss at once")
				} else {
					require.Less(w, centre.drain(2), idleCheck)
				}
				centre.expect(device.Text(readings))
			})
		})
	}
}

// An idle single node adds an entry to its metadata only once an hour, so it would not reach the client's index by itself.
func TestAClientThatIsAheadOfASingleNodeIsServedAgain(t *testing.T) {
	run(t, func(w *world) {
		centre, save := w.rollBack()
		client, err := stele.Connect(centre.Ctx, centre.clientConfig())
		require.NoError(w, err)
		defer client.Abort()

		restore := save()
		for i := range 20 {
			_, err := client.CreateTopic(centre.Ctx, fmt.Sprint("lost-", i), one)
			require.NoError(w, err)
		}
		restore()

		began := time.Now()
		virtual.Until(time.Hour, time.Second, func() bool {
			_, err := client.ListTopics(centre.Within(10 * time.Second))
			return err == nil
		})
		require.Less(w, time.Since(began), time.Minute, "each of the client's requests adds an entry")
	})
}

func TestASourceOnAnOlderDiskStops(t *testing.T) {
	for name, more := range map[string]string{"it ends before the position": "e", "it has reused the offsets": "e f g"} {
		t.Run("Push/"+name, func(t *testing.T) {
			run(t, func(w *world) {
				centre := w.centre(1, one)
				device := w.device(one)
				device.put("a b")
				old := device.disk.Image(simfs.Kill)
				device.put("c d")
				device.pushTo(centre)
				centre.expect("a b c d")
				device.Current().Abort()

				device = w.boot(old)
				device.put(more)
				device.pushTo(centre)
				device.expectRefusal("the source lacks", "older copy")
				require.Equal(w, "a b c d", centre.Text(readings))
			})
		})

		t.Run("a running Pull/"+name, func(t *testing.T) {
			run(t, func(w *world) {
				centre, save := w.rollBack()
				device := w.device(one)
				device.start(centre.dial().Pull, Config{})
				centre.put("a b")
				restore := save()
				centre.put("c d")
				device.expect("a b c d")

				restore()
				centre.put(more)
				if more == "e" {
					time.Sleep(idleCheck) // no record arrives that would show it sooner
				}
				device.expectRefusal("the source lacks")
				require.Equal(w, "a b c d", device.Text(readings))
			})
		})
	}
}

func TestAStoppedMirrorStaysStoppedWhenTheEvidenceIsRemoved(t *testing.T) {
	for name, more := range map[string]string{"it was shorter": "x", "it was as long": "x x", "it was longer": "x x x"} {
		t.Run(name, func(t *testing.T) {
			run(t, func(w *world) {
				centre := w.centre(1, one)
				device := w.device(one)
				device.put("a")
				old := device.disk.Image(simfs.Kill)
				device.put("b c")
				device.pushTo(centre)
				centre.expect("a b c")
				device.Current().Abort()
				right := device.disk.Image(simfs.Kill)

				device = w.boot(old)
				device.put(more)
				device.pushTo(centre)
				device.expectRefusal("the source lacks")

				device.put("x x x")
				device.deleteBefore(4)
				time.Sleep(time.Minute)
				device.expectRefusal("the source lacks")

				device.Current().Abort()
				device = w.boot(old.Image(simfs.Kill))
				device.pushTo(centre)
				device.expectRefusal("the source lacks")
				require.Equal(w, "a b c", centre.Text(readings))

				device.Current().Abort()
				device = w.boot(right)
				device.put("d")
				device.pushTo(centre)
				centre.expect("a b c d")
			})
		})
	}
}

func TestAForcedRecoveryOfTheSourceSkipsNoReusedOffset(t *testing.T) {
	run(t, func(w *world) {
		recovering := false
		centre := w.centre(3, one, func(c *stele.Config) {
			if recovering {
				testcluster.RecoverDir(w.T, *c)
			}
		})
		device := w.device(one)
		stop := device.start(centre.dial().Pull, Config{})
		centre.put("a b")
		device.expect("a b")

		centre.Kill(0)
		centre.Via = 1
		time.Sleep(5 * time.Second)
		centre.put("c d")
		device.expect("a b c d")

		centre.Kill(1)
		centre.Kill(2)
		recovering = true
		centre.Via = 0
		centre.Restart(0)
		centre.WaitReady()
		centre.put("e f g")
		require.Equal(w, "a b e f g", centre.Text(readings))
		device.expect("a b c d e f g")

		_ = stop()
		device.start(centre.dial().Pull, Config{})
		centre.put("h")
		device.expect("a b c d e f g h")
	})
}
