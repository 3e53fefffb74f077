package txnstate

import (
	"cmp"
	"errors"
	"slices"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/auth"
)

var errNoNonce = raftlog.Refused(errors.New("a client of release 0.3.0 needs a member's credential for transactions"))

// Classify reports to n what a client needs to send a request to a coordinator.
//
// Session IDs can be guessed, and a commit in another user's session would make that user's next
// one pass for a duplicate. A client must therefore repeat the session's nonce, which coordinators
// check.
func Classify(n *permit.Needs, p ext.Partition, request []byte) {
	r, err := DecodeRequest(request)
	if n.Fail(err) {
		return
	}

	if r.Nonce == 0 && !r.Op.Waits() {
		n.Fail(errNoNonce)
	}

	n.Coordinator(p.Incarnation)
	switch r.Op {
	case OpOpen:
		n.Producer(r.Name)
		if r.Group != "" {
			n.Group(auth.Read, r.Group)
		}
	case OpCommit, OpOffer:
		n.Anyone()
		for _, item := range r.Items {
			n.Topic(auth.Write, item.To.Incarnation)
		}
		for _, consumed := range r.Ranges {
			n.Topic(permit.View, consumed.Partition.Incarnation)
		}
	case OpClose, OpWait, OpAwait:
		n.Anyone()
	case OpDecline, OpSettle:
		n.MembersOnly()
	}
}

// Opened reports whether the session with an ID exists, and was opened with a nonce.
func (s *State) Opened(id SessionID, nonce uint64) bool {
	i, ok := slices.BinarySearchFunc(s.sessions, id, func(o session, id SessionID) int { return cmp.Compare(o.id, id) })
	return ok && s.sessions[i].nonce == nonce
}
