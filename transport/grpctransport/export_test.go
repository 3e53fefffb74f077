package grpctransport

import (
	"testing"
	"time"
)

// SetDrainTime changes drainTime for one test.
func SetDrainTime(t *testing.T, d time.Duration) {
	old := drainTime
	drainTime = d
	t.Cleanup(func() { drainTime = old })
}
