package lanes

import (
	"math"
	"time"
)

const (
	// slack is how much of a late request a rate makes up for. It must exceed the time in which a worker learns of
	// a job, asks for it and gets it, which is four round trips. A burst has that much of the rate, and one more job.
	slack = 250 * time.Millisecond
	// boundFor is how long a limiter still counts as binding after it would allow a job.
	boundFor = 2 * time.Second
)

// A limit is a concurrency and a rate per second. 0 means none.
type limit struct {
	concurrency uint32
	rate        float64
}

func (l limit) interval() time.Duration {
	if l.rate == 0 {
		return 0
	}
	return time.Duration(float64(time.Second) / l.rate)
}

// A limiter counts against a limit, by the generic cell rate algorithm. Times are monotonic, from any origin.
type limiter struct {
	running int
	due     time.Duration // when the next job would start at an even pace
	bound   time.Duration // until when the rate counts as binding
}

// allows returns how many jobs may start now.
func (m *limiter) allows(l limit, now time.Duration) int {
	n := math.MaxInt32
	if l.concurrency > 0 {
		n = max(int(l.concurrency)-m.running, 0)
	}

	switch {
	case l.rate == 0:
		return n
	case m.wait(now) > 0:
		return 0
	}
	spare := now + slack - max(m.due, now)
	return min(n, 1+int(spare.Seconds()*l.rate))
}

// full reports whether the concurrency allows no job.
func (m *limiter) full(l limit) bool { return l.concurrency > 0 && m.running >= int(l.concurrency) }

// wait returns the time until the rate allows a job. It is 0 or less if that is now.
func (m *limiter) wait(now time.Duration) time.Duration { return m.due - slack - now }

// spend counts a delivery against the rate.
func (m *limiter) spend(l limit, now time.Duration) {
	if l.rate == 0 {
		return
	}
	if m.due = max(m.due, now) + l.interval(); m.wait(now) > 0 {
		m.bound = m.due + boundFor
	}
}

// refund undoes spend.
func (m *limiter) refund(l limit) { m.due -= l.interval() }

// adapt ends a wait that a lower rate has caused. A change of the rate allows no new burst.
func (m *limiter) adapt(l limit, now time.Duration) {
	if l.rate == 0 {
		m.due = 0
		m.bound = 0
	}
	m.due = min(m.due, now+slack+l.interval())
	m.bound = min(m.bound, m.due+boundFor)
}

// A pace counts the jobs that have started in the current second, and in the last before it that had any.
type pace struct {
	second        time.Duration
	current, last uint32
}

func (p *pace) count(now time.Duration) {
	if second := now.Truncate(time.Second); second != p.second {
		*p = pace{second: second, last: p.current}
	}
	p.current++
}

func (p *pace) perSecond() int { return int(max(p.current, p.last)) }
