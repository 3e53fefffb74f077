package move

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// handBack transfers a few leaderships to their preferred leaders. It returns the time until
// the next call, or 0 if there are none to transfer.
func (mv *Mover) handBack() time.Duration {
	if mv.NoHandBack {
		return 0
	}
	now := time.Now()
	if wait := handBackEvery - now.Sub(mv.lastHandBack); wait > 0 && !mv.lastHandBack.IsZero() {
		return wait
	}

	misplaced := mv.misplaced()
	if len(misplaced) == 0 {
		return 0
	}

	// A node that keeps crashing would stall the partition's writes for an election each time.
	mv.flaps.Observe(mv.silentNodes(misplaced), time.Now())
	misplaced = slices.DeleteFunc(misplaced, func(p ledPartition) bool { return mv.flaps.Has(p.node) })

	mv.lastHandBack = now
	chosen := handBacks(misplaced, max(handBackAtOnce, len(misplaced)/handBackShare))
	errs := make([]error, len(chosen))
	var group sync.WaitGroup
	for i, p := range chosen {
		group.Go(func() {
			ctx, cancel := clock.CancelAfter(mv.Env.Life, moveTry)
			defer cancel()
			errs[i] = mv.handTo(ctx, p)
		})
	}
	group.Wait()

	for i, p := range chosen {
		if errs[i] == nil {
			delete(mv.failed, p.Address)
			mv.HandedBack.Add(1)
		} else if mv.Env.Life.Err() == nil {
			mv.failed[p.Address] = time.Now()
		}
	}
	return handBackEvery
}

// silentNodes reports for each preferred leader's node whether it has stopped responding. It asks only the
// partition that this node has led the longest, because a new leader may have had no contact yet.
func (mv *Mover) silentNodes(misplaced []ledPartition) map[storage.NodeID]bool {
	longest := map[storage.NodeID]ledPartition{}
	for _, p := range misplaced {
		if !p.busy && p.led >= longest[p.node].led {
			longest[p.node] = p
		}
	}

	silent := map[storage.NodeID]bool{}
	for node, p := range longest {
		if r := mv.Env.Replicas.Get(p.Address); r != nil {
			p.observe(r.Group.Status())
			silent[node] = !p.recent(p.sinceContact)
		}
	}
	return silent
}

func (mv *Mover) handTo(ctx context.Context, p ledPartition) error {
	r := mv.Env.Replicas.Get(p.Address)
	if r == nil {
		return nil
	}
	err := r.Group.TransferLeadership(ctx, p.preferred)
	if err != nil {
		r.Logger(mv.Env.Logger).Debug("the preferred leader did not take over", zap.Stringer("preferred", p.preferred), zap.Error(err))
	}
	return err
}

// misplaced returns the partitions that this node leads although their preferred leader is on
// another live node that is not draining.
func (mv *Mover) misplaced() []ledPartition {
	stays := map[storage.NodeID]bool{}
	for _, m := range mv.Env.Meta.Members() {
		stays[m.Node] = !m.Liveness.Dead && !m.Liveness.Draining()
	}

	now := time.Now()
	var all []ledPartition
	for _, r := range mv.leading() {
		place := r.Where()
		lead := r.Lead.Load()
		if len(place.Replicas) == 0 {
			continue
		}
		first := place.Replicas[0]
		if first.Node == mv.Env.Node || !stays[first.Node] {
			continue
		}

		p := ledPartition{
			Address:       r.Address,
			led:           now.Sub(lead.Since),
			first:         lead.Term == lead.FirstTerm,
			preferred:     first.Replica,
			node:          first.Node,
			stays:         true,
			sinceContact:  -1,
			sinceCaughtUp: -1,
			presentTicks:  mv.Env.PresentTicks(),
			busy:          place.Target != nil || lead.Learners || r.Ending.Load(),
		}
		if at, ok := mv.failed[r.Address]; ok {
			p.failed = max(now.Sub(at), 1)
		}
		if !p.busy && p.settled() {
			p.observe(r.Group.Status())
		}
		all = append(all, p)
	}

	maps.DeleteFunc(mv.failed, func(a wire.Address, _ time.Time) bool {
		return !slices.ContainsFunc(all, func(p ledPartition) bool { return p.Address == a })
	})
	return all
}

// observe records the preferred leader's progress from s.
func (p *ledPartition) observe(s raftlog.Status) {
	p.busy = p.busy || s.Transferee != 0 || s.Role != raftlog.RoleLeaderActive
	p.voter = slices.Contains(s.Conf.Voters, p.preferred)
	for _, of := range s.Progress {
		if of.Replica == p.preferred {
			p.sinceContact = of.SinceContact
			p.sinceCaughtUp = of.SinceCaughtUp
			if of.Match >= s.Last { // an idle follower acknowledges nothing
				p.sinceCaughtUp = 0
			}
		}
	}
}
