package clock

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAPacerSpreadsBytesOverTime(t *testing.T) {
	b := Pacer{Rate: 1000}
	at := time.Unix(100, 0)
	require.Equal(t, time.Second, b.Due(at, 1000))
	require.Equal(t, 1500*time.Millisecond, b.Due(at, 500))
	require.Equal(t, 600*time.Millisecond, b.Due(at.Add(time.Second), 100))
	require.Equal(t, 100*time.Millisecond, b.Due(at.Add(time.Hour), 100), "idle time earns no credit")
}
