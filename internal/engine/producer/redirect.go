package producer

import (
	"errors"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// An upload that fills a deep queue of the node's own link keeps its probes from the other members, which then count as
// silent. If the upload ends in a redirect, calls to the leader therefore fail unsent, until the next probe has passed. To
// go on to the next replica would upload the batch to the same follower, and silence the leader again.

// A redirect is the leader that a follower has named after such an upload. The zero value stands for none.
type redirect struct {
	leader storage.NodeID
	until  time.Time // when to stop waiting for it
}

// redirectOf returns the redirect in the error of an attempt, if its flight has waited in a deep queue.
func redirectOf(f *flight, err error, until time.Time) redirect {
	says, ok := errors.AsType[*raftlog.NotLeaderError](err)
	if !ok || !f.queued {
		return redirect{}
	}
	return redirect{leader: says.Node, until: until}
}

// holds reports whether the next attempt should go to node again, although this one has failed there with err.
func (r redirect) holds(node storage.NodeID, err error, now time.Time) bool {
	return node == r.leader && now.Before(r.until) && errors.Is(err, backoff.ErrSilent)
}

// awaitsLeader notes the result of an attempt at node. It reports whether the queue stays with that node despite err.
func (q *queue) awaitsLeader(node storage.NodeID, f *flight, err error) bool {
	now := time.Now()
	q.mu.Lock()
	defer q.mu.Unlock()

	if q.mu.redirect.holds(node, err, now) {
		// Longer pauses would delay the other replicas afterwards, in case the leader has really failed.
		q.mu.pause = backoff.Request{}
		return true
	}

	// FirstAttempt is enough for a round of probes. Half of a short CallTimeout is left for the other replicas.
	q.mu.redirect = redirectOf(f, err, now.Add(min(FirstAttempt, q.p.env.CallTimeout/2)))
	return false
}
