package batch

import (
	"time"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// HeaderLost is the header of a record that stands for a lost one.
const HeaderLost = "stele-lost"

// Placeholder returns a batch that takes the place of a data batch of a topic whose records are
// damaged. It has an empty record for each of them, and the same producer, sequence numbers and
// conditions, so later entries apply as they did, unless that depended on its message IDs.
// It fails if the header is damaged too.
func Placeholder(damaged []byte, topic storage.Incarnation) (Batch, error) {
	old := Batch{damaged}
	if len(damaged) < HeaderSize || old.size() != len(damaged) || old.Kind() != record.KindData ||
		old.Incarnation() != topic || old.CheckHeader() != nil {
		return Batch{}, Corrupt("the header is damaged too, so the number of records is unknown")
	}

	var b Builder
	b.Reset(time.UnixMilli(old.Stamp()))
	lost := record.Record{Timestamp: time.UnixMilli(old.MaxTimestamp()), Headers: []record.Header{{Key: HeaderLost}}}
	for range old.Count() {
		b.Append(&lost)
		if b.Size() > maxRecordsSize {
			return Batch{}, Corrupt("%d records are too many to replace", old.Count())
		}
	}

	out := Batch{b.Build(Info{Incarnation: topic, Producer: old.Producer()})}

	// The clause of the message IDs is left out: the IDs were in the lost
	// records, and the batch would be refused without them.
	for _, t := range []clauseType{clauseCondition, ClauseRelay, ClauseCompacted, ClauseFanout, clauseResume} {
		if body := old.Clause(t); body != nil {
			out = out.WithClause(t, body)
		}
	}
	return out, nil
}
