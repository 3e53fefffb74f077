package clustertime

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/topic/internal/local"
	"github.com/stelelog/stele/topic/internal/wire"
)

func TestNothingIsOldBeforeTheTimeIsKnown(t *testing.T) {
	require.Negative(t, New(&local.Env{Clock: clock.System()}).Cutoff(time.Hour))
}

func TestClientsOfOlderReleasesGetNoHold(t *testing.T) {
	c := New(&local.Env{Clock: clock.System()})
	c.current.Store(&anchor{line{steady: span{epoch, epoch}, hold: maxTime}, monotonic()})
	for holds, want := range map[bool]byte{false: version, true: withHold} {
		response, err := c.Serve(append(appendVersion(nil, holds), 0))
		require.NoError(t, err)
		require.Equal(t, want, response[len(wire.EncodeClock(time.Time{}))])
	}
}
