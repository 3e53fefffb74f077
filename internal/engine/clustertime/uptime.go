package clustertime

import (
	"time"

	"github.com/stelelog/stele/internal/clock"
)

// A simulatedMachine is the clock of a test cluster's node. Uptime is not a method of clock.Clock,
// because programs may have implemented that interface.
type simulatedMachine interface{ Uptime() time.Duration }

// uptimeOf returns how long the machine that has the clock c has been up, or 0 if that is unknown.
func uptimeOf(c clock.Clock) time.Duration {
	if machine, ok := c.(simulatedMachine); ok {
		return machine.Uptime()
	}
	if c != clock.System() {
		return 0 // the kernel knows only the system's clock
	}

	// Only in a testing/synctest bubble does the present time lack a monotonic reading. The result of
	// such a test must not depend on when the real machine has booted.
	if now := time.Now(); now == now.Round(0) {
		return Probation
	}
	return kernelUptime()
}
