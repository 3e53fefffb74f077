package testcluster

import (
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/stelelog/stele/internal/clock"
)

// wall is a machine's clock. Its wall time has an adjustable offset, which does not affect its
// monotonic time.
type wall struct {
	clock.Clock
	off   *atomic.Int64 // nanoseconds
	begun time.Time
}

func (w wall) Now() time.Time {
	now := w.Clock.Now()
	return withMonotonic(now.Add(time.Duration(w.off.Load())), now.Sub(w.begun))
}

// withMonotonic returns t with a monotonic reading, which times in a bubble lack. Package time
// has no API for that, so this writes its representation: a flag, seconds since 1885 and
// nanoseconds in one word, then the reading. TestClocksJump fails if that changes.
func withMonotonic(t time.Time, reading time.Duration) time.Time {
	const flag, nanoBits = 1 << 63, 30
	first := time.Date(1885, 1, 1, 0, 0, 0, 0, time.UTC)
	raw := (*struct {
		wall uint64
		ext  int64
		loc  *time.Location
	})(unsafe.Pointer(&t))
	raw.wall, raw.ext = flag|uint64(t.Unix()-first.Unix())<<nanoBits|uint64(t.Nanosecond()), int64(reading)+1
	return t
}

// Jump moves the wall clock of member i forward or back, whether or not it is running.
func (c *Cluster) Jump(i int, by time.Duration) { c.members[i].off.Add(int64(by)) }

// Clock returns the clock of member i.
func (c *Cluster) Clock(i int) clock.Clock {
	return wall{clock.System(), &c.members[i].off, c.begun}
}
