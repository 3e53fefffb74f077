// Package departure is a node's side of a decommission. [Begin] proposes one, a [Planner] finds its
// replica moves and what blocks them, and a [Gate] stops the writes of the node that leaves.
//
// Package topic moves the replicas, and package membership removes the member. This one starts no goroutine.
package departure

import (
	"context"
	"errors"
	"slices"

	"github.com/stelelog/stele/metastore"
)

// A Request asks for the decommission of a member.
type Request struct {
	Force        bool
	WhenPossible bool // skips Check
	// Check returns an error if a new decommission of the member could not complete.
	Check func(metastore.Member) error
	// MayForce, if not nil, returns an error if the member's decommission must not be forced. Unlike
	// Check, it also applies to a running decommission, and with WhenPossible.
	MayForce func(metastore.Member) error
}

// Begin checks m's decommission on the local metadata, and proposes it. It may be repeated.
func Begin(ctx context.Context, meta *metastore.Store, m metastore.Member, req Request) error {
	for {
		if err := propose(ctx, meta, m, req); !errors.Is(err, metastore.ErrStale) {
			return err
		}

		// The members have changed since the check, as by another decommission.
		if err := meta.Barrier(ctx); err != nil {
			return err
		}
	}
}

func propose(ctx context.Context, meta *metastore.Store, m metastore.Member, req Request) error {
	seen := meta.Members() // read first, so that the check is at least this recent
	i := slices.IndexFunc(seen, func(o metastore.Member) bool { return o.Node == m.Node })
	if i < 0 {
		return nil // another call has removed it meanwhile
	}
	m = seen[i]

	have := m.Liveness.Departure
	to := metastore.Drains
	if req.Force {
		to = metastore.DrainsForced
	}

	checked := false
	if have == metastore.Stays && !req.WhenPossible {
		if err := req.Check(m); err != nil {
			return err
		}
		checked = true
	}
	if req.MayForce != nil && !have.Forced() {
		if err := req.MayForce(m); err != nil {
			return err
		}
		checked = true
	}

	// This change fails if a member has died, returned or begun to leave since the checks.
	if checked && !m.Liveness.Leaving() {
		m.Liveness.Departure = to
		m.Liveness.Automatic = false
		return meta.ChangeMember(ctx, seen, m)
	}

	// A repeated call can force a running decommission, but never takes the force back. It takes an
	// automatic one over, which the node would otherwise cancel at its next start.
	requested := have == to || have.Forced() || (have == metastore.Leaves && !req.Force)
	if requested && !m.Liveness.Automatic {
		return nil
	}

	err := meta.SetDeparture(ctx, m.Node, m.Nonce, to)
	if errors.Is(err, metastore.ErrMemberLeaving) {
		return nil
	}
	return err
}
