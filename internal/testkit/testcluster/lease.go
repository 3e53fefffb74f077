package testcluster

import (
	"fmt"
	"time"

	"github.com/stelelog/stele"
)

// A Lease is what a worker saw of one delivery from a work queue.
type Lease struct {
	Attempt   int
	Asked     time.Time // when Receive was called
	Received  time.Time
	HeldUntil time.Time // confirmed by Extend, and not given up earlier
	Settled   time.Time // when Ack returned nil
	Acked     bool      // that was certainly within the lease
	MayBeAck  bool
	// Stopping says that the node was stopping when the worker gave the record up. The next lease may then
	// repeat the attempt.
	Stopping bool
}

// IsStopping reports whether a node that has joined refuses writes because it closes or leaves.
func IsStopping(n *stele.Node) bool {
	return n.Internals().Topics.Internals().Stop().Reason() != nil
}

// precedes reports whether l came before another lease of the same attempt, and may have been returned.
func (l Lease) precedes(other Lease) bool { return l.Stopping && l.Received.Before(other.Received) }

// CheckLeases checks the deliveries of one record of a drained queue, given the
// number of its dead letters: it had one lease at a time, none after its
// acknowledgement, and was settled once.
func CheckLeases(leases []Lease, deadLetters, maxAttempts int) error {
	if deadLetters > 1 {
		return fmt.Errorf("has %d dead letters", deadLetters)
	}
	settled := deadLetters > 0
	for i, l := range leases {
		settled = settled || l.MayBeAck
		if l.Attempt > maxAttempts {
			return fmt.Errorf("has too many attempts: %+v", leases)
		}
		if l.Acked && deadLetters > 0 {
			return fmt.Errorf("was acked and dead-lettered: %+v", leases)
		}
		for j, later := range leases {
			switch {
			case i == j || later.Attempt < l.Attempt:
			case later.Attempt == l.Attempt && later.precedes(l):
			case l.Acked || (!l.Settled.IsZero() && later.Asked.After(l.Settled)):
				return fmt.Errorf("was delivered after its ack: %+v", leases)
			case (later.Attempt == l.Attempt && !l.precedes(later)) || later.Received.Before(l.HeldUntil):
				return fmt.Errorf("had two leases: %+v", leases)
			}
		}
	}
	if !settled {
		return fmt.Errorf("was lost: %+v", leases)
	}
	return nil
}
