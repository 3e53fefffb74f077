package stele

import (
	"context"
	"errors"
	"sync"

	"github.com/stelelog/stele/internal/node/startup"
	"github.com/stelelog/stele/transport"
)

// connectUnnamed connects to a cluster that has the default name of the library or that of `stele node`. A node does not
// disclose its cluster's name, so the second can only be tried. That begins at the first rejection, because another
// address may be down and never reject anything.
func connectUnnamed(ctx context.Context, config ClientConfig) (*Node, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	var other *Node
	var otherErr error
	var trying sync.WaitGroup
	tryOther := sync.OnceFunc(func() {
		renamed := config
		renamed.Cluster = startup.CommandCluster
		trying.Go(func() {
			if other, otherErr = connectClient(ctx, renamed, func() {}); isRightName(otherErr) {
				cancel()
			}
		})
	})

	n, err := connectClient(ctx, config, tryOther)
	if isRightName(err) {
		cancel()
	}
	trying.Wait()

	switch {
	case n != nil && other != nil: // the addresses are of two clusters
		other.Abort()
	case other != nil, n == nil && otherErr != nil && isRightName(otherErr):
		return other, otherErr
	}
	return n, err
}

// isRightName reports whether the result of connectClient comes from a cluster of that name. That may be a denial.
func isRightName(err error) bool {
	_, handshake := errors.AsType[*transport.HandshakeError](err)
	return err == nil || (OutcomeOf(err) == OutcomeRefused && !handshake)
}
