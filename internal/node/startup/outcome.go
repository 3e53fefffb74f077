// Package startup classifies the errors of opening a node or its data directory.
package startup

import (
	"errors"
	"fmt"
	"net"

	"github.com/stelelog/stele/internal/disk/shortage"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// WithOutcome adds an outcome to a startup error. It is Retry if a resource is temporarily
// unavailable (the directory lock, the address, disk space or file descriptors), and Refused
// otherwise.
func WithOutcome(err error) error {
	var network *net.OpError
	switch {
	case errors.Is(err, raftlog.ErrRetry) || errors.Is(err, raftlog.ErrRefused):
		return err
	case errors.Is(err, storage.ErrLocked), errors.As(err, &network), shortage.Is(err):
		return raftlog.Retry(err)
	}

	var damage *storage.DamageError
	if errors.As(err, &damage) {
		err = fmt.Errorf("stele: %w; the node may have lost acknowledged data: "+
			"move the directory away and start the node with an empty one, "+
			"so that it rejoins and copies the data from its peers (not possible in a single-node cluster)", err)
	}
	return raftlog.Refused(Failure{err})
}

// A Failure marks an error as a fault of the node, such as a disk error, and not of the request that
// it refuses. It has the text of that error.
type Failure struct{ error }

// Unwrap returns the marked error.
func (f Failure) Unwrap() error { return f.error }
