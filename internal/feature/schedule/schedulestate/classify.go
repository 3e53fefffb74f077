package schedulestate

import (
	"context"

	"github.com/stelelog/stele/internal/feature/schedule/recurring"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/auth"
)

// Classify reports to n what a client needs to propose a command, besides writing to the scheduler.
func Classify(n *permit.Needs, command []byte) {
	c, err := decodeCommand(command)
	if n.Fail(err) {
		return
	}
	switch c.op {
	case opAdd, opPut, opCommit:
		for _, id := range c.writes() {
			n.Topic(auth.Write, id)
		}
	case opCancel:
	case opFire, opFireAll, opSettle, opRebind, opRecur, opRecurInGaps, opInherit, opClear:
		n.MembersOnly()
	default: // the write to the scheduler has already classified the request
		n.MembersOnly()
	}
}

// ClassifyQuery returns the classifier of the response to a query, or nil if that shows no record.
func ClassifyQuery(query []byte) permit.ResponseClassifier {
	lists := len(query) > MaxID
	if len(query) == 0 || (lists && query[0] == queryHasRecords) { // the totals, or a yes or no
		return nil
	}

	return func(ctx context.Context, n *permit.Needs, response []byte) {
		items, err := readItems(response, lists)
		if err != nil {
			n.ShowsAnything()
			return
		}

		shown := map[storage.Incarnation]bool{}
		for _, it := range items {
			if to := it.Topic.Incarnation; !shown[to] && !recurring.IsBlank(it.Record) {
				shown[to] = true
				n.Shows(ctx, to)
			}
		}
	}
}

// readItems decodes the response to a listing, or to the query for one ID.
func readItems(response []byte, lists bool) ([]Item, error) {
	switch {
	case lists:
		items, _, err := ReadPage(response)
		return items, err
	case len(response) == 0: // no timer has the ID
		return nil, nil
	}

	it, err := ReadItem(response)
	return []Item{it}, err
}

// Topics returns the topics that a client must be allowed to write for a command. A malformed one has none.
func Topics(command []byte) []storage.Incarnation {
	c, malformed := decodeCommand(command)
	if malformed != nil {
		return nil
	}
	return c.writes()
}

// writes returns the topic of each record that c adds.
func (c *command) writes() (topics []storage.Incarnation) {
	for _, item := range c.items {
		if !item.cancels() {
			topics = append(topics, item.Topic.Incarnation)
		}
	}
	return topics
}
