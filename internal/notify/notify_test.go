package notify

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestBroadcastWakesOnlyEarlierWaiters(t *testing.T) {
	var s Signal
	s.Broadcast()
	a, b := s.Wait(), s.Wait()
	require.False(t, Closed(a))
	s.Broadcast()
	require.True(t, Closed(a) && Closed(b))
	require.False(t, Closed(s.Wait()))
}

func TestWakeCoalesces(t *testing.T) {
	ch := make(chan struct{}, 1)
	Wake(ch)
	Wake(ch)
	require.Len(t, ch, 1)
}
