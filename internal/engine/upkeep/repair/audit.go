package repair

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Checksums show that a node reads what it wrote, but not that it wrote the same as the others:
// memory can change before the checksum, and a bug can make replicas diverge. So after
// verifying its log, a replica compares the digests of its sealed segments, which depend only
// on the entries, with the other replicas. It replaces a segment that differs from the
// majority's. Without a majority it changes nothing and alerts the operator.
// audit_newest.go covers the segment that is not sealed.

// audited is the result of comparing one segment.
type audited int

const (
	agrees    audited = iota // or too few digests are known to decide
	minority                 // a majority has a different digest
	undecided                // all digests are known, and none has a majority
)

// audit compares a local segment's digest with those of the other replicas, and returns the
// majority's. It is pure.
func audit(
	mine storage.SegmentSum,
	others map[raftlog.NodeID]storage.SegmentSum,
	replicas int,
) (result audited, agreed storage.SegmentSum) {
	count := map[storage.SegmentSum]int{mine: 1}
	for _, sum := range others {
		count[sum]++
	}

	for sum, n := range count {
		if n > replicas/2 {
			if sum == mine {
				return agrees, mine
			}
			return minority, sum
		}
	}

	// While a replica has not responded, its digest could still make a majority.
	if len(count) > 1 && len(others)+1 == replicas {
		return undecided, storage.SegmentSum{}
	}
	return agrees, mine
}

// ServeSums responds to a request for the digests of r's segments.
func (rp *Repairer) ServeSums(ctx context.Context, r *local.Replica, body []byte) ([]byte, error) {
	q, err := decodeSumsRequest(body)
	if err != nil {
		return nil, err
	}

	var all []storage.SegmentSum
	if q.last == 0 {
		rp.restore(r) // the scrubber may not have started yet
		all = r.Sums.From(q.first, r.Group.Log().Start().Index)
	} else {
		sum, err := rp.serveRange(ctx, r, q)
		if err != nil {
			return nil, err
		}
		all = append(all, sum)
	}

	all = all[:min(len(all), wire.MaxSums)]
	return append(wire.ResponseHead(wire.SumSize*len(all)), wire.EncodeSums(all)...), nil
}

// collectSums calls page until it has returned the digests of the segments that
// start at entries first through last. On error it also returns the earlier pages.
func collectSums(first, last storage.Index, page func(first storage.Index) ([]storage.SegmentSum, error)) ([]storage.SegmentSum, error) {
	var all []storage.SegmentSum
	for {
		sums, err := page(first)
		if err != nil {
			return all, err
		}
		if len(sums) > 0 && sums[0].First < first {
			return all, wire.Malformed("digests from entry %d, requested from %d", sums[0].First, first)
		}
		all = append(all, sums...)
		if len(sums) < wire.MaxSums || sums[len(sums)-1].Last >= last {
			return all, nil
		}
		first = sums[len(sums)-1].Last + 1
	}
}

// sumsOf requests up to wire.MaxSums digests from a remote replica.
func (s *scrubber) sumsOf(node raftlog.NodeID, r *local.Replica, q sumsRequest) ([]storage.SegmentSum, error) {
	request := q.append(r.Address.Append(nil, 0))
	body, err := s.Env.Peers.Call(s.Env.Life, node, wire.MethodSums, request)
	if err != nil {
		return nil, err
	}
	return wire.DecodeSums(body)
}

// canOutvote reports whether r's partition has enough replicas for a comparison. Two cannot outvote each other.
func canOutvote(r *local.Replica) bool { return len(r.Where().Replicas) >= 3 }

// audit compares the digests of a just verified replica with those of the others, and replaces
// segments that are in the minority. It reports whether a difference remains.
func (s *scrubber) audit(r *local.Replica) (wrong bool) {
	mine := r.Sums.From(0, r.Group.Log().Start().Index)
	place := r.Where()
	if len(mine) == 0 || !canOutvote(r) {
		return false
	}

	known := map[storage.Index]map[raftlog.NodeID]storage.SegmentSum{}
	for _, node := range s.Env.Others(place, 0) {
		theirs, err := collectSums(mine[0].First, mine[len(mine)-1].First, func(first storage.Index) ([]storage.SegmentSum, error) {
			return s.sumsOf(node, r, sumsRequest{first: first})
		})
		if err != nil {
			r.Logger(s.Env.Logger).Debug("failed to get another replica's segment digests; skipping it in this round",
				zap.String("other", local.NameOf(s.Env.Meta, node)),
				zap.Error(err))
		}

		for _, sum := range theirs {
			if known[sum.First] == nil {
				known[sum.First] = map[raftlog.NodeID]storage.SegmentSum{}
			}
			known[sum.First][node] = sum
		}
	}

	for _, sum := range mine {
		switch result, agreed := audit(sum, known[sum.First], len(place.Replicas)); result {
		case minority:
			wrong = !s.replace(r, sum, agreed, known[sum.First], 0) || wrong
		case undecided:
			wrong = true
			s.undecided(r, sum)
		}
	}
	return wrong
}

// undecided reports entries on which no majority agrees.
func (s *scrubber) undecided(r *local.Replica, sum storage.SegmentSum) {
	s.damaged(r, sum.First, fmt.Errorf(
		"topic: the replicas of %v differ in entries %d to %d, and no majority agrees; manual inspection needed",
		r.Address, sum.First, sum.Last))
}

// replace fetches a segment from the majority's nodes. It reports whether the segment now
// matches or was trimmed. until is 0 for a sealed segment. For a range of the newest one, it is
// the last entry to fetch.
func (s *scrubber) replace(
	r *local.Replica,
	mine, agreed storage.SegmentSum,
	others map[raftlog.NodeID]storage.SegmentSum,
	until storage.Index,
) bool {
	sealed := until == 0
	reason := fmt.Errorf("topic: entries %d to %d of %v differ from those of the majority of replicas", mine.First, mine.Last, r.Address)
	s.damaged(r, mine.First, reason)

	var kept string
	err := r.Group.Log().Sync() // the end of the log may be only in memory
	if err == nil {
		kept, err = r.Group.Log().Preserve(mine)
	}
	if errors.Is(err, storage.ErrCompacted) || errors.Is(err, storage.ErrClosed) {
		return true
	} else if err != nil {
		r.Logger(s.Env.Logger).Error("segment conflicts with the majority and cannot be copied; leaving it unchanged",
			zap.Error(errors.Join(reason, err)))
		r.Group.SetDamaged(true)
		return false
	}
	r.Logger(s.Env.Logger).Error("segment conflicts with the majority; replacing it and keeping a copy",
		zap.String("copy", kept),
		zap.Error(reason))

	// Those who agree on one range may differ in the rest of the segment.
	p := Target{Address: r.Address, Group: r.Where().Group, Replica: r.ID, agreed: sealed}
	for node, sum := range others {
		if sum == agreed {
			p.Others = append(p.Others, node)
		}
	}
	slices.Sort(p.Others)

	v := s.verifier(r, mine.First)
	segment := v.Segment()
	if segment > mine.First {
		return true // it was trimmed
	}
	for v.Segment() == segment && (sealed || v.Next() <= until) && s.Env.Life.Err() == nil {
		before := v.Next()
		n, err := s.Repairer.repair(s.Env.Life, p, r.Group.Log(), v)
		r.Repaired.Add(n)
		if errors.Is(err, storage.ErrCompacted) || errors.Is(err, storage.ErrClosed) {
			return true
		}

		if err == nil {
			_, err = v.Reread()
		}
		if err == nil && sealed && v.Segment() == segment && v.Next() > agreed.Last {
			// The local segment is longer than the majority's. Verify what follows, which fails if it is corrupt.
			_, err = v.Step(1)
		}
		if err == nil && v.Segment() == segment && v.Next() == before {
			err = errors.New("the repair did not take effect")
		}

		if err != nil {
			s.damaged(r, before, fmt.Errorf("%w; repair from the majority failed: %w", reason, err))
			r.Group.SetDamaged(true)
			return false // the next round tries again
		}
	}

	if !sealed {
		now, _, err := sumRange(r.Group.Log(), agreed.First, agreed.Last, 2*rangeBytes)
		return err == nil && now == agreed
	}

	// The verifier checks only frames. It has put the segment's new digest in r.Sums, for this comparison.
	return r.Sums.Has(agreed)
}
