// Package clock supplies a node's time of day, and a few ways to wait that package time lacks.
//
// Choose the source by what the time is for:
//
//   - A timer, or an interval within one process, such as a timeout, a backoff or a lease: package
//     time. Inside a testing/synctest bubble, it uses virtual time.
//   - A time of day that is only shown or logged: the Clock that the node was given. Tests replace it
//     to make one node's clock wrong.
//   - A time that is stored or sent, and later compared with another: neither. Use the cluster's
//     time, from internal/engine/clustertime.
package clock

import "time"

// Clock provides the time of day. It is safe for concurrent use.
type Clock interface {
	Now() time.Time
}

// System returns the system clock.
func System() Clock { return system{} }

type system struct{}

func (system) Now() time.Time { return time.Now() }
