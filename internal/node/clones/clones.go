// Package clones stops a process that runs on a copy of a member's data directory.
//
// The other members refuse such a clone only while its original is connected. A clone that kept trying would
// take the member's place at the original's next restart. So it gives up, and marks its directory. A supervisor may
// restart it sooner, so the directory also keeps the count of its refusals.
//
// An original that returns while its clone is connected is refused in the same way. The member's recorded
// address tells the two apart: the process at that address never gives up.
//
// [Watch.Wait] runs on its caller's goroutine, and starts one for each request.
package clones

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/transport"
)

const (
	// patience is the number of checks, which span a minute, at which a process must be refused. A node that has
	// moved is refused too, but only until the connections of its last run have timed out.
	patience = 13
	// checkEvery is the pause between two checks, and checkTimeout bounds each of their requests.
	checkEvery   = 5 * time.Second
	checkTimeout = 3 * time.Second
)

// A Watch finds out whether this process is a clone. All fields are required.
type Watch struct {
	Transport transport.Transport
	FS        vfs.FS
	Dir       string
	Self      func() raftlog.NodeID
	// Admitted reports whether the node is in contact with its cluster.
	Admitted func() bool
	// Members returns the members that the data directory lists, or nil while the node has no reason for doubt.
	Members func() []metastore.Member
}

// Wait reports true once the node has been refused as a clone for a minute since it was last admitted, in this run
// and earlier ones. It reports false if ctx ends first.
func (w Watch) Wait(ctx context.Context) bool {
	refusals := loadRefusals(w.FS, w.Dir)
	for clock.Sleep(ctx, checkEvery, nil) == nil {
		switch {
		case refusals > 0 && w.Admitted():
			refusals = 0
			forgetRefusals(w.FS, w.Dir)
		case w.isClone(ctx) && ctx.Err() == nil:
			refusals++
			if refusals >= patience {
				return true
			}
			saveRefusals(w.FS, w.Dir, refusals)
		}
	}
	return false
}

// isClone reports whether a member refuses this process now, and the process is not at its recorded address.
func (w Watch) isClone(ctx context.Context) bool {
	var recorded string
	var others []string
	self := w.Self()
	for _, m := range w.Members() {
		if m.Node == self {
			recorded = m.Addr
		} else {
			others = append(others, m.Addr)
		}
	}
	if recorded == "" {
		return false
	}

	results := make([]error, len(others))
	var calls sync.WaitGroup
	for i, addr := range others {
		calls.Go(func() { results[i] = w.greet(ctx, addr) })
	}
	calls.Wait()
	if !slices.ContainsFunc(results, refusedAsClone) {
		return false
	}

	return isElsewhere(w.greet(ctx, recorded), w.Transport.Addr() == recorded)
}

// isElsewhere reports whether a process is not at its recorded address, given the result of a request to that
// address, and whether the process advertises it.
func isElsewhere(result error, advertises bool) bool {
	switch {
	case refusedAsClone(result): // a clone may have its original's settings, and so advertise its address
		return true
	case result == nil, errors.As(result, new(*transport.RemoteError)): // only the process itself accepts its node ID
		return false
	}
	return !advertises
}

// greet makes a handshake with the process at addr. Every release refuses the empty request, without an effect.
func (w Watch) greet(ctx context.Context, addr string) error {
	ctx, cancel := clock.CancelAfter(ctx, checkTimeout)
	defer cancel()

	_, err := w.Transport.Call(ctx, addr, membership.Method, nil)
	return err
}

func refusedAsClone(err error) bool {
	refused, ok := errors.AsType[*transport.HandshakeError](err)
	return ok && refused.Reason == transport.RefusedClone
}
