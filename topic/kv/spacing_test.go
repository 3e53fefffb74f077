package kv_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
)

func TestLargePutsMakeFewSnapshots(t *testing.T) {
	longtest.SkipSlow(t)

	// A snapshot has about 5 MiB, and may wait for two segments more of the log.
	configure := func(cfg *stele.Config) { cfg.SegmentBytes = 8 << 20 }
	feature.Run(t, 2, func(f *feature.Fixture) {
		s := open(f.TB.(*testing.T), f.Node(0), kv.Config{HistoryBytes: 4 << 20})
		snapshots := func() uint64 { return statusOf(f.Node(0)).Snapshots + statusOf(f.Node(1)).Snapshots }

		// write puts some megabytes, and returns how many snapshots were taken meanwhile.
		write := func(mib int) uint64 {
			before := snapshots()
			for range 2 * mib {
				s.commit(kv.Put("large", make([]byte, 512<<10)))
				virtual.Sleep(50 * time.Millisecond)
			}
			return snapshots() - before
		}

		// idle returns how many snapshots are taken in a pause.
		idle := func(d time.Duration) uint64 {
			before := snapshots()
			virtual.Sleep(d)
			return snapshots() - before
		}

		write(16) // fills the history
		require.EqualValues(f, 1, idle(20*time.Second), "the snapshot that was put off")

		// The first is taken when it is due. The next waits for 21 MiB, and the third outlasts the writes.
		require.EqualValues(f, 2, write(34))
		require.Zero(f, idle(7*time.Second), "a follower puts it off too")
		require.EqualValues(f, 1, idle(4*time.Second))
	}, configure)
}
