// Package pace decides when a stage of a call may overlap its requests.
//
// A stage that has one request in flight, and collects the next callers until the response, makes each of them wait for
// half of a round trip on average. That is right if the time goes to work, which larger requests save. If it goes to
// distance, the stage does better to spread a few requests evenly over the round trip.
package pace

import "time"

// shortest is the round trip below which the wait costs less than further requests.
const shortest = time.Millisecond

// A Pace is what a stage knows about the durations of its requests. The zero value allows no overlap. It is not safe
// for concurrent use.
type Pace struct {
	least, last time.Duration
	known       bool
}

// Observe notes the duration of a request that has succeeded.
func (p *Pace) Observe(took time.Duration) {
	if !p.known || took < p.least {
		p.least = took
	}
	p.last = took
	p.known = true
}

// Allows reports whether a stage may send beside the requests that it has in flight, of at most limit. age is that of
// the newest.
func (p *Pace) Allows(inFlight, limit int, age time.Duration) bool {
	distant := p.least > shortest
	loaded := p.last > 2*p.least
	return distant && !loaded && inFlight < limit && age >= p.least/time.Duration(limit)
}
