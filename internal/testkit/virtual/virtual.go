// Package virtual is how tests wait inside a testing/synctest bubble.
//
// All timers there begin at one instant and have round periods. A test that sleeps for a
// round time wakes with them, and looks at work that is half done, or not, as the
// scheduler has it: a file is gone, and its event not yet told. Time goes on only when
// everything waits, so these functions return a nanosecond later. Unlike synctest.Wait,
// several goroutines may do that at once.
package virtual

import (
	"time"

	"github.com/stelelog/stele/internal/clock"
)

// Sleep lets d pass, and all that is due by then be done.
func Sleep(d time.Duration) { <-clock.System().NewTimer(d + time.Nanosecond).C() }

// Until asks at intervals whether something holds, and reports whether it did within
// limit. What else happens in the same instant has happened then.
func Until(limit, every time.Duration, holds func() bool) bool {
	deadline := clock.System().Now().Add(limit)
	for Sleep(0); !holds(); Sleep(every) {
		if clock.System().Now().After(deadline) {
			return false
		}
	}
	Sleep(0)
	return true
}
