package producer

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/virtual"
)

func TestOnlySustainedLoadStaysLonger(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var s sticky
		// fill returns the KiB that go to one partition.
		fill := func(limit int) (kib int64) {
			for kib = 1; s.stays(kib<<10, limit); {
				kib++
			}
			return kib
		}
		pass := func(d time.Duration) { <-time.After(d) }
		require.False(t, s.stays(0, 1<<20), "each batch goes to the next partition")
		for range 5 {
			require.EqualValues(t, 16, fill(1<<20))
			pass(sustainedAfter / 5)
		}
		require.EqualValues(t, 256, fill(1<<20))
		require.EqualValues(t, 64, fill(64<<10), "one batch at most")
		pass(sustainedAfter)
		require.EqualValues(t, 16, fill(1<<20), "a pause ends the load")
	})
}
