package quiet

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/notify"
)

func whileQuiet(t *testing.T, test func(*testing.T, *Mode)) {
	synctest.Test(t, func(t *testing.T) {
		m := new(Mode)
		require.False(t, m.Quiet())
		m.Allow()
		require.True(t, m.Quiet())
		test(t, m)
	})
}

func TestOnlyALateCallWakes(t *testing.T) {
	whileQuiet(t, func(t *testing.T, m *Mode) {
		woken := m.Woken()
		end := m.Begin()
		time.Sleep(lateAfter - time.Millisecond)
		require.False(t, end())
		require.False(t, notify.Closed(woken))

		end = m.Begin()
		time.Sleep(time.Hour)
		require.True(t, notify.Closed(woken))
		require.False(t, m.Quiet())

		require.True(t, end())
		require.True(t, m.Quiet())
	})
}

func TestAFailureWakesForAWhile(t *testing.T) {
	whileQuiet(t, func(t *testing.T, m *Mode) {
		woken := m.Woken()
		m.Doubt()
		require.True(t, notify.Closed(woken))

		time.Sleep(doubtFor - time.Millisecond)
		require.False(t, m.Quiet())
		time.Sleep(time.Millisecond)
		require.True(t, m.Quiet())
	})
}

func TestCallsWakeOnlyIfTheyKeepComing(t *testing.T) {
	for pause, wakes := range map[time.Duration]bool{time.Second: true, busyPause: false} {
		whileQuiet(t, func(t *testing.T, m *Mode) {
			woken := m.Woken()
			for range 10 {
				m.Begin()()
				time.Sleep(pause)
			}
			require.Equal(t, wakes, notify.Closed(woken))

			time.Sleep(busyPause)
			require.True(t, m.Quiet())
		})
	}
}

func TestANilModeIsNeverQuiet(t *testing.T) {
	var m *Mode
	m.Allow()
	m.Doubt()
	require.False(t, m.Quiet())
}
