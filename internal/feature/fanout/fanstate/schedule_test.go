package fanstate

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestSchedule(t *testing.T) {
	s := Schedule{Delay: time.Second}
	at := func(ms int64) Moment { return Moment{time.UnixMilli(ms), time.UnixMilli(ms), 10} }
	require.Equal(t, time.Millisecond, s.Wait(0, 5000, at(6000)))
	require.Zero(t, s.Wait(0, 5000, at(6001)))

	const future = 1e12
	s = Schedule{Delay: time.Second}
	require.Equal(t, time.Second, s.Wait(1, future, at(7000)))
	require.Equal(t, time.Millisecond, s.Wait(1, future, at(7999)))
	require.Zero(t, s.Wait(9, future, at(8000)))
	require.Positive(t, s.Wait(10, 7500, at(8000)), "appended since")
}
