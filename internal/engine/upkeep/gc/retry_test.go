package gc

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

// Refused claims back off individually and are retried oldest first. A metadata change resets
// the backoff.
//
// Property: I4, X2
func TestRetries(t *testing.T) {
	of := func(i byte) Garbage { return Garbage{Incarnation: storage.Incarnation{i}} }
	a, b, c := of(1), of(2), of(3)
	all := []Garbage{a, b, c}
	now := time.Unix(1000, 0)
	retries := retries{}
	require.Equal(t, all, retries.due(all, now, false))
	_, waits := retries.next(now)
	require.False(t, waits)

	retries.refused(a, now, false) // a failure of the whole node
	now = now.Add(time.Millisecond)
	require.Equal(t, []Garbage{b, c, a}, retries.due(all, now, false), "others first")
	_, waits = retries.next(now)
	require.False(t, waits)

	retries.refused(b, now, true)
	require.Equal(t, []Garbage{c, a}, retries.due(all, now, false))
	wait, waits := retries.next(now)
	require.True(t, waits)
	require.Equal(t, firstSweepWait, wait)
	now = now.Add(wait)
	require.Equal(t, []Garbage{c, a, b}, retries.due(all, now, false), "longest ago first")

	for range 10 {
		retries.refused(b, now, true)
		wait, _ = retries.next(now)
		now = now.Add(wait)
	}
	require.Equal(t, lastSweepWait, wait)
	retries.refused(b, now, true)
	now = now.Add(firstSweepWait)
	require.NotContains(t, retries.due(all, now, false), b)
	require.Contains(t, retries.due(all, now, true), b, "news of the metadata")
	retries.refused(b, now, true)
	require.NotContains(t, retries.due(all, now, true), b, "but not at once")
	wait, _ = retries.next(now)
	require.Equal(t, firstSweepWait, wait)

	retries.keep([]Garbage{b})
	require.Len(t, retries, 1)
	retries.keep(nil)
	require.Empty(t, retries)
}
