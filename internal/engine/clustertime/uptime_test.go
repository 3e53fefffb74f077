package clustertime

import (
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

func TestTheKernelsUptimeAdvances(t *testing.T) {
	if runtime.GOOS != "linux" && runtime.GOOS != "darwin" {
		t.Skip("the uptime is read only on Linux and macOS")
	}

	first := uptimeOf(clock.System())
	require.Positive(t, first)
	require.Eventually(t, func() bool { return uptimeOf(clock.System()) > first }, 10*time.Second, 10*time.Millisecond)
}

func TestVirtualTimeDoesNotDependOnTheRealUptime(t *testing.T) {
	virtual.Test(t, func(t *testing.T) { require.Equal(t, Probation, uptimeOf(clock.System())) })
}

func TestTheUptimeOfAnotherClockIsUnknown(t *testing.T) {
	require.Zero(t, uptimeOf(struct{ clock.Clock }{clock.System()}))
}
