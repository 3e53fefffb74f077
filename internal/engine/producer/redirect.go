package producer

import (
	"errors"
	"time"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// An upload that fills a deep queue of the node's own link keeps its probes from the other members, which then count as
// silent. If the upload ends in a redirect, calls to the leader therefore fail unsent, until the next probe has passed. To
// go on to the next replica would upload the batch to the same follower, and silence the leader again.

// A redirect is the leader that a follower has named after such an upload.
type redirect struct {
	leader storage.NodeID
	until  time.Time // when to stop waiting for it
}

// redirectOf returns the redirect in the result of an attempt, if its flight has filled a deep queue.
func redirectOf(f *flight, err error, until time.Time) (redirect, bool) {
	says, ok := errors.AsType[*raftlog.NotLeaderError](err)
	if !ok || says.Node == 0 || !f.queued {
		return redirect{}, false
	}
	return redirect{leader: says.Node, until: until}, true
}

// holds reports whether the next attempt should go to node again, although this one has failed there with err.
func (r redirect) holds(node storage.NodeID, err error, now time.Time) bool {
	if node != r.leader || !now.Before(r.until) {
		return false
	}

	_, denies := errors.AsType[*raftlog.NotLeaderError](err)
	return err != nil && !denies && raftlog.OutcomeOf(err) == raftlog.OutcomeRetry
}

// route tells the router about the result of an attempt at node, unless the queue waits for that node.
func (q *queue) route(node storage.NodeID, f *flight, err error) {
	now := time.Now()
	if r := q.redirect.Load(); r != nil && r.holds(node, err, now) {
		return
	}

	// The other half of CallTimeout is left for the other replicas, in case the leader has really failed.
	if r, ok := redirectOf(f, err, now.Add(q.p.env.CallTimeout/2)); ok {
		q.redirect.Store(&r)
	}
	q.p.env.Router.Observe(q.Address, q.place, node, err)
}
