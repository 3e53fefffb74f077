package peers

import (
	"math"
	"time"
)

const (
	// readQueueDelay is about how long bulk responses may delay the others.
	readQueueDelay = 250 * time.Millisecond
	// minReadWindow is how many bytes may always be in flight from one peer.
	minReadWindow = 256 << 10
	// maxWidening is the most bytes that one response raises the bound to, because a token bucket is fast at first.
	maxWidening = 2 << 20
	// minFetch is the size below which FetchBytes does not lower a fetch. It is that of a usual one.
	minFetch = 1 << 20
	// doublings is how many doublings of the bound, of a round trip each, a caller in a hurry skips.
	doublings = 4
)

// A linkEstimate is the arithmetic of a readWindow. The bound is what the peer has delivered in the last two round trips
// plus readQueueDelay. While the link has capacity to spare, it therefore doubles with each round of responses.
type linkEstimate struct {
	delivered float64 // the bytes of the responses until updated, of which the older ones count less
	updated   time.Time
	roundTrip time.Duration // of the fastest probe
	thin      bool          // the last abandoned reads have delayed the probe that overtook them
	fetch     int           // see FetchBytes
}

// bound returns how many bytes may be in flight.
func (e *linkEstimate) bound() int { return minReadWindow + int(e.delivered) }

// age lets the delivered bytes decay. At a steady rate, the sum is then what arrives within memory.
func (e *linkEstimate) age(now time.Time) {
	memory := 2*e.roundTrip + readQueueDelay
	e.delivered *= math.Exp(-now.Sub(e.updated).Seconds() / memory.Seconds())
	e.updated = now
}

// capacity returns how many bytes the link carries in readQueueDelay, judged by one response and the time of its call.
func (e *linkEstimate) capacity(bytes int, took time.Duration) float64 {
	onLink := max(took-e.roundTrip, time.Millisecond)
	return float64(bytes) * readQueueDelay.Seconds() / onLink.Seconds()
}

// resizeFetch fits the size of fetches to the link's capacity. They at most double, because a token bucket is fast at first.
func (e *linkEstimate) resizeFetch(bytes int, took time.Duration) {
	if bytes >= minFetch/2 { // the time of a small response says little
		e.fetch = int(min(e.capacity(bytes, took), 2*float64(bytes)))
	}
}

// isNear reports whether a caller with so much time left cannot wait for the bound to double a few times.
func (e *linkEstimate) isNear(left time.Duration) bool {
	return left < doublings*e.roundTrip+readQueueDelay
}

// widen skips those doublings, as far as one response suggests that the link can take. counted is what that response
// will add to the bound in any case.
func (e *linkEstimate) widen(bytes int, took time.Duration, counted int) {
	if !e.thin {
		wanted := min(e.capacity(bytes, took), float64(bytes)*(1<<doublings), maxWidening)
		e.delivered = max(e.delivered, wanted-float64(counted))
	}
}

func (e *linkEstimate) noteRoundTrip(took time.Duration) {
	if e.roundTrip == 0 || took < e.roundTrip {
		e.roundTrip = took
	}
}

// wasQueued reports whether a probe that took so long has waited behind other responses.
func (e *linkEstimate) wasQueued(took time.Duration) bool { return took > e.roundTrip+readQueueDelay/4 }
