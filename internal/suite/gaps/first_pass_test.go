//go:build integration

package gaps

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

// A new group commits among the records that are older than itself, and leaves. Records are then removed up
// to an offset near its limit, which is the first offset that it was promised. The group must go on if the
// start of each partition has not passed the limit, and must report the gap otherwise.
func TestAFirstPassFailsOnlyIfAPromisedRecordIsRemoved(t *testing.T) {
	ways := []way{
		{name: "group", open: openConsumer, inCluster: true, firstPass: true},
		{name: "Transform", open: openTransform, inCluster: true, firstPass: true},
	}

	runSeeds(t, *seeds/2, ways, func(w *world) {
		told := w.playFirstPass()
		w.judge(told)
		if told != nil {
			require.True(w, w.missedPromise(w.offsets()), "the group has stopped, but only older records were removed")
		}
	})
}

// playFirstPass is like play, for a group whose first deployments each finish only a few records.
func (w *world) playFirstPass() (told error) {
	for range 4 {
		w.write()
	}

	limits := make([]stele.Offset, len(w.log))
	for p := range w.log {
		if !w.chance(8) { // otherwise the partition is complete, and is promised whole
			w.deleteRecords(p, 1)
			limits[p] = stele.Offset(len(w.log[p]))
		}
	}

	w.reader = w.way.open(w)
	defer w.reader.stop()

	for range 1 + w.rand.IntN(3) {
		n := 1 + w.rand.IntN(4)
		w.note("read up to %d records, and leave", n)
		if err := w.reader.read(n); err != nil {
			return err
		}
		w.reader.stop()

		w.write()
		if w.canRecover {
			if err := w.recover(); err != nil {
				return err
			}
		}

		// The first partition to respond gets the commits, so any may have them.
		for p, limit := range limits {
			beyondLimit := []stele.Offset{-5, -3, -1, 0, 0, 1, 2}[w.rand.IntN(7)]
			w.deleteRecords(p, max(limit+beyondLimit, 0))
		}
	}

	w.note("read everything")
	return w.reader.read(everything)
}
