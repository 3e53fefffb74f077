// Package storeerr declares the errors of packages kv and lease that stele.HTTPStatus must
// recognize. Those packages import the root package, which therefore cannot import them.
package storeerr

import (
	"errors"

	"github.com/stelelog/stele/raftlog"
)

// Packages kv and lease export and document these errors.
var (
	KeyNotFound  = raftlog.Refused(errors.New("kv: key not found"))
	KeyConflict  = raftlog.Refused(errors.New("kv: key has another revision"))
	BelowBound   = raftlog.Refused(errors.New("kv: the sum would be below its bound"))
	LeaseHeld    = raftlog.Refused(errors.New("lease: held by another"))
	LeaseNotHeld = raftlog.Refused(errors.New("lease: not held"))
)
