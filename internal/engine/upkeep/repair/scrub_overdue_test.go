package repair

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOnlyAnOldRoundThatStallsIsOverdue(t *testing.T) {
	const day = 24 * time.Hour

	require.Equal(t, 2*day, overdueAfter(0, day), "a new round")
	require.Equal(t, day/2, overdueAfter(30*day, day), "after a month switched off")
	require.Equal(t, minStall, overdueAfter(day, time.Minute), "a short interval")
}
