package stores

import (
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/auth"
)

// Classify reports to n what a client needs to send a request to a store. A query for which ofWriter is true
// needs the right to write, in place of that to read.
func Classify(n *permit.Needs, p ext.Partition, body []byte, ofWriter func(query []byte) bool) {
	q, err := decodeRequest(body)
	if n.Fail(err) {
		return
	}
	switch q.op {
	case opResult:
		n.Log(auth.Write, p.Incarnation)
	case opQuery, opLinearizableQuery:
		if ofWriter(q.body) {
			n.Log(auth.Write, p.Incarnation)
		} else {
			n.Log(permit.View, p.Incarnation)
		}
	case opEpoch: // it counts restores and recoveries, which the metadata show too
		n.Anyone()
	}
}

// QueryOf returns the query in a request to a store, or false if it has none.
func QueryOf(body []byte) (query []byte, ok bool) {
	q, err := decodeRequest(body)
	return q.body, err == nil && (q.op == opQuery || q.op == opLinearizableQuery)
}
