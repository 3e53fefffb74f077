package repair

import (
	"context"
	"crypto/sha256"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// The newest segment ends at another entry whenever a replica verifies it, so recorded digests would
// never match. It is compared in ranges instead, which the other replicas read on request.

const (
	// rangeBytes is the approximate size of a range.
	rangeBytes = 1 << 20
	// commitLag is how long a follower may take to learn of a commit.
	commitLag = 200 * time.Millisecond
	// A node that takes slowResponse to fail gets no requests for slowNodePause, or it would delay each log.
	slowResponse  = time.Second
	slowNodePause = time.Minute
)

// newestAudit is the comparison of a log's newest segment.
type newestAudit struct {
	next, last storage.Index // the entries that are left
	wrong      bool          // a difference remains
}

// beginNewest returns the comparison that follows v, which has reached the end of r's log.
func (s *scrubber) beginNewest(r *local.Replica, v *storage.Verifier) *newestAudit {
	a := &newestAudit{next: v.Segment(), last: v.Next() - 1}
	if !canOutvote(r) {
		a.finish()
	}
	return a
}

func (a *newestAudit) finish()    { a.next = a.last + 1 }
func (a *newestAudit) done() bool { return a.next > a.last }

// compareRange compares the next range, and returns the bytes that all replicas have read for it.
func (s *scrubber) compareRange(r *local.Replica, a *newestAudit) (bytes int) {
	mine, size, err := sumRange(r.Group.Log(), a.next, a.last, rangeBytes)
	if err != nil {
		a.finish() // the log was trimmed or closed, or the read has reported corruption
		return 0
	}
	a.next = mine.Last + 1

	others := s.rangeSums(r, mine)
	switch result, agreed := audit(mine, others, len(r.Where().Replicas)); result {
	case minority:
		// Replace all that is left, so that one copy of the segment is kept and not one for each range.
		a.wrong = !s.replace(r, mine, agreed, others, a.last)
	case undecided:
		s.undecided(r, mine)
		a.wrong = true
	}

	if a.wrong {
		a.finish()
	}
	return size * (1 + len(others))
}

// rangeSums requests the other replicas' digests of a range, until a majority agrees with mine.
func (s *scrubber) rangeSums(r *local.Replica, mine storage.SegmentSum) map[raftlog.NodeID]storage.SegmentSum {
	others := map[raftlog.NodeID]storage.SegmentSum{}
	votes := 1
	for _, node := range s.target(r).Others {
		began := time.Now()
		if votes > len(r.Where().Replicas)/2 || began.Before(s.slowUntil[node]) {
			continue
		}

		sums, err := s.sumsOf(node, r, sumsRequest{mine.First, mine.Last})
		if now := time.Now(); err != nil && now.Sub(began) >= slowResponse {
			s.slowUntil[node] = now.Add(slowNodePause)
		}

		// A replica that is down or lags has no vote in this round.
		if len(sums) == 1 {
			others[node] = sums[0]
		}
		if slices.Contains(sums, mine) {
			votes++
		}
	}
	return others
}

// serveRange returns the digest that another replica requests.
func (rp *Repairer) serveRange(ctx context.Context, r *local.Replica, q sumsRequest) (storage.SegmentSum, error) {
	log := r.Group.Log()
	if log.Position().LastIndex < q.last {
		_ = clock.Sleep(ctx, commitLag, nil) // if it still lags, the read fails
	}

	// An equal range has less than twice rangeBytes before its last entry, so it is read whole.
	sum, _, err := sumRange(log, q.first, q.last, 2*rangeBytes)
	if err != nil {
		return sum, raftlog.Retry(err)
	}
	return sum, nil
}

// sumRange returns the digest and size of the entries from first to last. It ends early once it has read limit bytes.
func sumRange(log *storage.Log, first, last storage.Index, limit int) (sum storage.SegmentSum, size int, err error) {
	hash := sha256.New()
	var frames []byte
	next := first
	for next <= last && size < limit {
		if frames, next, err = log.Frames(next, last+1, scrubStep, frames[:0]); err != nil {
			return sum, size, err
		}
		hash.Write(frames)
		size += len(frames)
	}

	sum = storage.SegmentSum{First: first, Last: next - 1}
	hash.Sum(sum.Sum[:0])
	return sum, size, nil
}
