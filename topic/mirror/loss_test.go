//go:build integration

package mirror

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
)

// These tests check that no record is left out in silence.

func (s *site) deleteBefore(offset stele.Offset) {
	require.NoError(s, s.Current().DeleteRecords(s.Ctx, stele.TopicPartition{Topic: readings}, offset))
}

func TestTheNextRecordSaysHowManyWereLost(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		device := w.device(one)

		device.put("x a") // before the first contact
		device.deleteBefore(1)
		stop := device.pushTo(centre)
		centre.expect("a")
		require.EqualValues(w, 1, device.metric("stele_mirror_lost_records_total"))
		_ = stop()

		device.put("x x") // and nothing follows them for a while
		device.deleteBefore(4)
		device.pushTo(centre)
		time.Sleep(3 * time.Minute)
		require.Zero(w, device.metric("stele_mirror_lag_records"))
		device.put("b c")
		centre.expect("a b c")
		require.EqualValues(w, 2, device.metric("stele_mirror_lost_records_total"))

		var lost []string
		for _, r := range centre.Read(readings) {
			lost = append(lost, header(r, "stele-mirror-lost"))
		}
		require.Equal(w, []string{"1", "2", ""}, lost)
	})
}

func TestARefusedRecordStopsOnlyItsStream(t *testing.T) {
	large := stele.Record{Key: []byte("k"), Value: bytes.Repeat([]byte("L"), 5000)}
	cases := map[string]struct {
		destination stele.TopicConfig
		record      stele.Record
		detail      string
	}{
		"too large": {stele.TopicConfig{MaxRecordBytes: 4096}, large, "4096"},
		"no key":    {stele.TopicConfig{Compact: true}, stele.Record{Value: []byte("x")}, "key"},
	}

	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			run(t, func(w *world) {
				c.destination.Partitions = 2
				centre := w.centre(1, c.destination)
				device := w.device(stele.TopicConfig{Partitions: 2})
				device.Write(readings, 0, feature.Keyed("a")[0], c.record, feature.Keyed("b")[0])
				device.pushTo(centre)
				device.expectRefusal("partition 0: the record at offset 1", c.detail)

				device.Write(readings, 1, feature.Keyed("c")...)
				centre.awaitCount(2)

				// The advice offers to give the record up.
				device.deleteBefore(2)
				centre.awaitCount(3)
				require.Equal(w, map[string]uint32{"a": 0, "b": 0, "c": 1}, centre.homes())
				require.EqualValues(w, 1, device.metric("stele_mirror_lost_records_total"))
				require.Nil(w, device.problem("mirror_refused"))
			})
		})
	}
}

func TestADelayedChildTakesNoMirror(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		centre.Create("parent", one)
		require.NoError(w, centre.Current().Attach(centre.Ctx, "parent", readings, stele.AttachConfig{Delay: time.Minute}))

		device := w.device(one)
		device.put("a")
		device.pushTo(centre)
		device.expectRefusal("delay")
		require.Zero(w, centre.count())

		require.NoError(w, centre.Current().Detach(centre.Ctx, "parent", readings))
		centre.expect("a")
	})
}

var compacted = stele.TopicConfig{Partitions: 1, Compact: true, TombstoneAge: 10 * time.Second}

func (s *site) writeAndCompact(records ...stele.Record) {
	s.Write(readings, 0, records...)
	require.NoError(s, s.Current().CompactTopic(s.Ctx, readings))
}

func tombstone(key string) stele.Record { return stele.Record{Key: []byte(key)} }

func TestAMissedTombstoneStopsTheStream(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, compacted)
		device := w.device(one)
		centre.writeAndCompact(feature.Keyed("a b a c b")...)
		stop := device.start(centre.dial().Pull, Config{})
		device.expect("a c b")
		centre.Write(readings, 0, tombstone("a"))
		device.expect("a c b ")
		_ = stop()

		centre.writeAndCompact(tombstone("b"))
		time.Sleep(time.Minute)
		centre.writeAndCompact(feature.Keyed("d")...)
		device.start(centre.dial().Pull, Config{})
		device.expectRefusal("tombstone")
		require.Equal(w, "a c b ", device.Text(readings))

		require.NoError(w, device.Current().DeleteTopic(device.Ctx, readings))
		device.Create(readings, one)
		device.expect("c d")
		require.Nil(w, device.problem("mirror_refused"))
	})
}

// To stop here would end most first copies of a topic that is older than its retention.
func TestWhatRetentionRemovesFromACompactedSourceCountsAsLost(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		device := w.device(stele.TopicConfig{Partitions: 1, Compact: true, Retention: stele.Retention{Age: time.Minute}})
		device.Write(readings, 0, feature.Keyed("x")...)
		time.Sleep(2 * time.Minute)
		device.Write(readings, 0, feature.Keyed("a")...)
		stop := device.pushTo(centre)
		centre.expect("a")
		_ = stop()

		device.Write(readings, 0, tombstone("a"))
		time.Sleep(2 * time.Minute)
		device.Write(readings, 0, feature.Keyed("b")...)
		device.pushTo(centre)
		centre.expect("a b")
		require.Equal(w, "1", header(centre.Read(readings)[1], headerLost))
	})
}

func TestARefusedRecordOfACompactedSourceCanBeReplaced(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, stele.TopicConfig{Partitions: 1, MaxRecordBytes: 4096})
		device := w.device(compacted)
		device.Write(readings, 0, feature.Keyed("a")[0], stele.Record{Key: []byte("b"), Value: noise(5000)})
		device.pushTo(centre)
		device.expectRefusal("stele compact")

		device.writeAndCompact(feature.Keyed("b")...)
		centre.expect("a b")
	})
}

func TestTheFirstCopyOfACompactedTopicOutlastsRestarts(t *testing.T) {
	run(t, func(w *world) {
		const keys = 200
		centre := w.centre(1, one)
		device := w.device(compacted)

		// Tombstones that lie after the records have been removed before the copy begins.
		records := feature.Keyed(feature.Count(0, keys))
		for i := range records {
			records[i].Headers = []stele.Header{{Key: "padding", Value: noise(1000)}}
		}
		device.writeAndCompact(append(records, tombstone("7"))...)
		time.Sleep(time.Minute)
		device.writeAndCompact(feature.Keyed("last")...)

		w.network.SetLink(uplink, thin(256))
		remote := centre.dial()
		restarts := 0
		for ; centre.count() < keys && restarts < 100; restarts++ {
			stop := device.start(remote.Push, Config{})
			time.Sleep(1500 * time.Millisecond)
			_ = stop()
		}

		require.Greater(w, restarts, 2)
		require.Len(w, centre.homes(), keys)
		require.NotContains(w, centre.homes(), "7")
	})
}
