package pebblestore

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestWritersAdvanceInStepWithCompactions(t *testing.T) {
	var p pacer
	var total progress
	var now time.Time
	waits := func(depth int, committed, compacted int64) bool {
		total.committed += committed
		total.compacted += compacted
		return p.mustWait(depth, total, now)
	}

	require.False(t, waits(pacedDepth-1, 1000, 0))
	require.True(t, waits(pacedDepth, 10, 10*firstRatio-1))
	require.False(t, waits(pacedDepth, 0, 1))

	require.False(t, waits(pacedDepth, 0, 1000))
	require.True(t, waits(pacedDepth+1, 10, 10*firstRatio), "the ratio has risen, and nothing was saved up")
	require.False(t, waits(pacedDepth-1, 0, 0), "no compaction need follow")

	require.True(t, waits(pacedDepth, 1000, 0))
	now = now.Add(maxPause)
	require.False(t, waits(pacedDepth, 0, 0))
	require.True(t, waits(pacedDepth, 1, 0))

	now = now.Add(maxPause)
	require.True(t, waits(congestedDepth, 0, 1000))
}
