package clustertime

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/topic/internal/local"
)

func TestNothingIsOldBeforeTheTimeIsKnown(t *testing.T) {
	require.Negative(t, New(&local.Env{Clock: clock.System()}).Cutoff(time.Hour))
}
