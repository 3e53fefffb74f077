package mirror

import "time"

const (
	// requestTime is how long a request of a backlog should take. A stream has one request in flight, so the link is idle
	// for a round trip after each. A failure costs one request, and other calls wait behind it.
	requestTime = 2 * time.Second

	// minPace is the size of a first request, and maxPace that of all requests of a mirror together. Both are in bytes
	// before compression.
	minPace = 4 << 10
	maxPace = 32 << 20
	// maxGrowth bounds each step, because a link with a token bucket looks fast at first.
	maxGrowth = 8
)

// A pace is the size of a stream's next request. It starts small and follows the link.
type pace struct {
	bytes int
	limit int
}

// newPace returns the pace of one of so many streams.
func newPace(streams int) pace {
	return pace{
		bytes: minPace,
		limit: maxPace / min(streams, maxRequests),
	}
}

// restart forgets the link's speed, which may have changed.
func (p *pace) restart() { p.bytes = minPace }

// observe adjusts the pace to a request that has succeeded. backlog says that it has left records behind.
func (p *pace) observe(size int, took time.Duration, backlog bool) {
	// A small request says nothing about a large one, unless even it was slow.
	if size == 0 || (!backlog && took < requestTime) {
		return
	}

	fitting := float64(size) * min(requestTime.Seconds()/took.Seconds(), maxGrowth)
	p.bytes = int(min(max(fitting, minPace), float64(p.limit)))
}
