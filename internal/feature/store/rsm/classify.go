package rsm

import (
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/permit"
)

// ClassifyBatch passes each command of a batch for a store's log to classify. Snapshots are for
// members, which alone run the store.
func ClassifyBatch(n *permit.Needs, p ext.Partition, data []byte, classify func(command []byte)) {
	b, _, err := batch.Read(data)
	if n.Fail(err) {
		return
	}
	var records batch.Records
	for records.Reset(b); records.Next(); {
		if e, err := decodeEnvelope(records.Record().Key); err != nil || e.kind != kindCommand || p.Index != commands {
			n.MembersOnly()
			return
		}
		classify(records.Record().Value)
	}
	n.Fail(records.Err())
}
