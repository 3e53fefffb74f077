package clustertime

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/wire"
)

func TestNothingIsOldBeforeTheTimeIsKnown(t *testing.T) {
	require.Negative(t, New(&local.Env{Clock: clock.System()}).Cutoff(time.Hour))
}

func TestAResponseHasTheWholeLine(t *testing.T) {
	c := New(&local.Env{Clock: clock.System()})
	c.current.Store(&anchor{line{steady: span{epoch, epoch}, hold: maxTime, setback: day, restored: 1}, time.Now()})
	c.past.Store(new(cachedPast))

	response, err := c.Serve([]byte{withSetback, 0})
	require.NoError(t, err)
	require.EqualValues(t, withSetback, response[len(wire.EncodeClock(time.Time{}))])
}
