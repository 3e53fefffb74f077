package outbox

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLingerGrowsWithTheLoad(t *testing.T) {
	var p pace
	now, delivered := time.Unix(0, 0), uint64(0)
	after := func(records uint64, took time.Duration) time.Duration {
		now, delivered = now.Add(time.Second), delivered+records
		return p.linger(now.Add(-took), now, delivered)
	}
	require.Equal(t, minLinger, after(1, time.Second))
	require.Equal(t, 5*time.Millisecond, after(500, time.Second))
	require.Equal(t, maxLinger, after(100_000, time.Second))
	require.Equal(t, 8*time.Millisecond, after(100_000, time.Millisecond))
	require.Equal(t, minLinger, after(1, time.Second))
}

func TestABurstRaisesTheLingerAtOnce(t *testing.T) {
	var p pace
	now := time.Unix(1, 0)
	began := now.Add(-time.Second)
	require.Equal(t, minLinger, p.linger(began, now, 0))
	require.Equal(t, minLinger, p.linger(began, now.Add(time.Millisecond), 10))
	require.Equal(t, maxLinger, p.linger(began, now.Add(2*time.Millisecond), 1000))
}
