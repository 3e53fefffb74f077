package archiving

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/virtual"
)

func TestPatienceLeavesTheCallerTime(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		const limit = 5 * time.Second
		require.Equal(t, limit, Patience(t.Context(), limit))
		for left, want := range map[time.Duration]time.Duration{time.Minute: limit, 6 * time.Second: 2 * time.Second, time.Second - 1: 0} {
			ctx, cancel := context.WithTimeout(t.Context(), left)
			require.Equal(t, want, Patience(ctx, limit))
			require.Equal(t, want, Patience(WithDeadline(t.Context(), time.Now().Add(left)), limit))
			cancel()
		}
	})
}
