package backoff

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestDelaysDoubleUpToLimit(t *testing.T) {
	var last time.Duration
	for n, want := range []time.Duration{3, 6, 12, 24, 25, 25} {
		last = Next(last, 3, 25)
		require.Equal(t, want, last)
		require.Equal(t, want, Nth(n, 3, 25))
	}
}

func TestDelaysDoNotOverflow(t *testing.T) {
	for n := 6; n < 100; n++ {
		require.Equal(t, time.Hour, Nth(n, time.Minute, time.Hour))
	}
	require.EqualValues(t, int64(math.MaxInt64), Next(1<<62, 1, math.MaxInt64))
}
