package overload

import "time"

// A robustMax is a maximum that ignores a few outliers. It holds the largest values, in descending order.
type robustMax [fewestLate]time.Duration

func (m *robustMax) add(d time.Duration) {
	for i := range m {
		if d > m[i] {
			displaced := m[i]
			m[i] = d
			d = displaced
		}
	}
}

func (m *robustMax) value() time.Duration { return m[len(m)-1] }

// minPeriod is long enough for several probes, so that one of them meets no checkpoint.
const minPeriod = 4 * probeInterval

// A recentMin is the minimum of the last two periods in which it got a value. It is 0 before the first value.
type recentMin struct {
	began    time.Time // the start of the current period
	current  time.Duration
	previous time.Duration
}

func (m *recentMin) add(now time.Time, d time.Duration) {
	if now.Sub(m.began) > minPeriod {
		m.began = now
		m.previous = m.current
		m.current = d
	}
	m.current = min(m.current, d)
}

func (m *recentMin) value() time.Duration {
	if m.previous == 0 {
		return m.current
	}
	return min(m.current, m.previous)
}
