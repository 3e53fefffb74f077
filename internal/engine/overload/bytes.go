package overload

import "time"

const (
	// QueueDelay is how long a sender's requests should wait behind each other.
	QueueDelay = 250 * time.Millisecond
	// maxTarget bounds the latency that a sender aims at. Its shortest latency can include other senders' queues.
	maxTarget = time.Second
	// remeasureAfter is the time at the lowest limit after which a sender concludes that it does not cause the latency.
	remeasureAfter = 5 * time.Second
)

// A ByteLimit says how many bytes a sender should have in flight: enough to keep a link or a disk busy, and so
// few that other calls hardly wait behind them. It is not safe for concurrent use.
type ByteLimit struct {
	Bytes    int // the current limit
	Min, Max int
	// ExtraDelay is how much longer than QueueDelay requests may wait.
	ExtraDelay time.Duration
	// Shortest is the latency without queues, or 0 if it is yet to be measured.
	Shortest time.Duration

	aboveMin time.Time // when Bytes last exceeded Min
}

// Observe adjusts the limit to the latency of a successful request.
func (l *ByteLimit) Observe(s Sample, now time.Time) {
	if l.Bytes > l.Min {
		l.aboveMin = now
	}
	if l.Shortest == 0 || s.Took < l.Shortest || now.Sub(l.aboveMin) > remeasureAfter {
		l.Shortest = max(s.Took, 1)
	}

	// A request may just miss a sync and wait for the next, which doubles its latency without any queue.
	target := min(2*l.Shortest+QueueDelay+l.ExtraDelay, maxTarget)
	l.Bytes = max(int(min(s.adjust(float64(l.Bytes), target, 0), float64(l.Max))), l.Min)
}
