package rsm

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

func TestWhatExtendsAHold(t *testing.T) {
	now := time.Unix(0, 0)
	c := catchUp{lag: 10}
	extends := func(restored uint64, lag storage.Offset) bool {
		now = now.Add(time.Second)
		c.observe(now, restored, lag)
		return c.advanced.Equal(now)
	}

	require.True(t, extends(1, 100), "a restore, while the log grows")
	require.False(t, extends(1, 110), "a restore that hangs")
	require.True(t, extends(1, 90), "gaining on the log, although the lag is greater than before the restore")
	require.False(t, extends(1, 95), "falling behind")
	require.False(t, extends(1, 90), "only keeping pace")
}
