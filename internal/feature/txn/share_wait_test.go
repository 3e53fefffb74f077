package txn

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestShareWaitGrowsWithLoadAndNotWithDistance(t *testing.T) {
	var w shareWait
	for range 100 {
		w.observe(40 * time.Millisecond)
	}
	require.Equal(t, minShareWait, w.limit())

	w.observe(time.Minute)
	require.Equal(t, minShareWait, w.limit(), "a stall")

	for range 50 {
		w.observe(5 * time.Millisecond)
		w.observe(15 * time.Millisecond)
	}
	require.Equal(t, maxShareWait, w.limit())

	for range 100 {
		w.observe(time.Millisecond)
	}
	require.Equal(t, minShareWait, w.limit().Round(time.Millisecond))
}
