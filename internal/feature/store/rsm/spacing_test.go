package rsm

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOnlyLargeAndFrequentSnapshotsWait(t *testing.T) {
	const mib = 1 << 20
	for name, c := range map[string]struct {
		lastBytes int64
		logBytes  int64
		age       time.Duration
		waits     bool
	}{
		"large and frequent":  {32 * mib, 32 * mib, time.Second, true},
		"small":               {mib, 8 * mib, time.Second, false},
		"the first":           {0, 8 * mib, 0, false},
		"rare":                {32 * mib, 32 * mib, minSpacing, false},
		"just within the log": {32 * mib, 160*mib - 1, time.Second, true},
		"too much log":        {32 * mib, 160 * mib, time.Second, false},
	} {
		p := progress{bytes: c.logBytes, last: extent{size: c.lastBytes}}
		require.Equal(t, c.waits, p.snapshotCanWait(8*mib, c.age), name)
	}
}
