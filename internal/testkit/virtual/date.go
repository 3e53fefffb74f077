package virtual

import (
	"testing"
	"testing/synctest"
	"time"
)

// Year is the year on whose first midnight, in UTC, [Test] starts. It has the calendar of 2000.
const Year = 2028

// Test is synctest.Test at a present date. A bubble starts in 2000, which a node takes for a clock
// that was never set, so it would not behave as in production.
func Test(t *testing.T, f func(*testing.T)) {
	t.Helper()
	TestIn(t, Year, f)
}

// TestIn is like Test, in any year from 2000 on.
func TestIn(t *testing.T, year int, f func(*testing.T)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		start := time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC)
		time.Sleep(time.Until(start))
		f(t)
	})
}
