package permit

import (
	"context"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/auth"
)

// A key-value store or scheduler holds records that are meant for other topics. The right to view the store does not
// extend to those. A timer's record needs the right to view its topic, and the store's log the right to view everything.

var viewAll = auth.Access{Operation: View}

// OfLog returns the accesses for an operation on the log of the topic with a name, which may hold a store.
func OfLog(op auth.Operation, topic string) []auth.Access { return withContents(Of(op, topic)) }

// withContents returns a, which is an access to a log, and what the user needs for the records of other topics in it.
func withContents(a auth.Access) []auth.Access {
	readsRecords := a.Operation == View || a.Operation == auth.Read
	if readsRecords && (a.StoreKind == "kv" || a.StoreKind == "schedule") {
		return []auth.Access{a, viewAll}
	}
	return []auth.Access{a}
}

// A ResponseClassifier adds to n the accesses for what a response shows.
type ResponseClassifier func(ctx context.Context, n *Needs, response []byte)

// ClassifyResponse makes the response pass [Gate.AdmitResponse]. It is for a read that changes nothing, and whose
// needs depend on what it finds.
func (n *Needs) ClassifyResponse(classify ResponseClassifier) { n.response = classify }

// ChecksResponse reports whether ClassifyResponse has been called.
func (n *Needs) ChecksResponse() bool { return n.response != nil }

// Shows adds the access to see a record that is meant for a topic. A topic that the metadata lacks has no name
// for a rule to match.
func (n *Needs) Shows(ctx context.Context, id raftlog.Incarnation) {
	t, err := n.Meta.TopicByIncarnation(id)
	if err != nil {
		// The topic may be newer than this member's metadata.
		if err := n.Meta.Barrier(ctx); err != nil {
			n.Fail(raftlog.Retry(err))
			return
		}
		t, err = n.Meta.TopicByIncarnation(id)
	}

	if err != nil {
		n.ShowsAnything()
	} else {
		n.Add(Of(View, t.Name))
	}
}

// ShowsAnything adds the access to see a response whose contents are unknown.
func (n *Needs) ShowsAnything() { n.Add(viewAll) }

// AdmitResponse is like Admit for the response to an admitted request whose ChecksResponse is true. A nil response
// stands for one that this member cannot see.
func (g *Gate) AdmitResponse(ctx context.Context, method string, request *Needs, response []byte) error {
	n := g.Begin(request.user)
	n.Meta = request.Meta
	n.Anyone()

	if response == nil {
		n.ShowsAnything()
	} else {
		request.response(ctx, n, response)
	}
	return g.Admit(ctx, method, n)
}
