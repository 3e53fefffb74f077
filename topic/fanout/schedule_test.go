package fanout

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestSchedule(t *testing.T) {
	s := schedule{delay: time.Second}
	at := func(ms int64) moment { return moment{time.UnixMilli(ms), time.UnixMilli(ms), 10} }
	require.Equal(t, time.Millisecond, s.wait(0, 5000, at(6000)))
	require.Zero(t, s.wait(0, 5000, at(6001)))

	const future = 1e12
	s = schedule{delay: time.Second}
	require.Equal(t, time.Second, s.wait(1, future, at(7000)))
	require.Equal(t, time.Millisecond, s.wait(1, future, at(7999)))
	require.Zero(t, s.wait(9, future, at(8000)))
	require.Positive(t, s.wait(10, 7500, at(8000)), "appended since")
}
