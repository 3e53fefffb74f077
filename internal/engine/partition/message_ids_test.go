package partition

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/machine/messageid"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// idBatch returns a batch with one record for each letter of ids.
func idBatch(writer uint32, ids string) batch.Batch {
	var records []record.Record
	for _, id := range []byte(ids) {
		records = append(records, record.Record{Headers: []record.Header{{Key: messageid.Header, Value: []byte{id}}}})
	}
	terms := messageid.Terms{Window: 3_600_000, Partitions: 1, Writer: writer, Limit: 100}
	return batch.Of(encode(batch.Info{Incarnation: someIncarnation}, someTime, records...)).WithClause(batch.ClauseMessageIDs, terms.Append(nil))
}

// heldProposals is a proposer whose entries wait to be applied.
type heldProposals struct{ queue []func(*State) }

func (h *heldProposals) Propose(data []byte, done func(raftlog.Proposal)) {
	h.queue = append(h.queue, func(s *State) {
		done(raftlog.Proposal{Result: result(s.Apply(s.index+1, storage.EntryNormal, data))})
	})
}

// Batches in flight are invisible to each other until they are applied, so the leader may
// have to reduce one several times.
func TestOverlappingBatchesAreReduced(t *testing.T) {
	p, err := New(Config{Incarnation: someIncarnation})
	require.NoError(t, err)
	var held heldProposals
	p.batches.bind(&held)
	acks := make([]Ack, 4)
	for i, ids := range []string{"ab", "cbcde", "d", "ba"} {
		require.NoError(t, p.AppendChecked(idBatch(uint32(i), ids), Waiter{Done: func(a Ack) { acks[i] = a }}))
	}
	s := NewState(someIncarnation)
	for i := 0; i < len(held.queue); i++ {
		held.queue[i](s)
	}
	appended := func(o storage.Offset) messageid.Result {
		return messageid.Result{Status: messageid.Appended, Offset: o}
	}
	duplicate := func(o storage.Offset) messageid.Result {
		return messageid.Result{Status: messageid.Duplicate, Offset: o}
	}
	require.Equal(t, []Ack{
		{Base: 0, Count: 2},
		{Err: messageid.Results{appended(3), duplicate(1), duplicate(3), duplicate(2), appended(4)}},
		{Base: 2, Count: 1},
		{Err: messageid.Results{duplicate(1), duplicate(0)}},
	}, acks)
	require.EqualValues(t, 5, s.next)
}

func FuzzMessageIDs(f *testing.F) {
	addMutations(f, idBatch(1, "ab").Bytes())
	f.Fuzz(func(t *testing.T, data []byte) {
		if len(data) < batch.HeaderSize {
			return
		}
		data = bytes.Clone(data)
		batch.Of(data).Sign()
		s := NewState(someIncarnation)
		require.True(t, s.Apply(1, storage.EntryNormal, idBatch(2, "bc").Bytes()).snapshot, "a restarted leader must find the feature")
		s.Apply(2, storage.EntryNormal, data)
		again, err := ReadSnapshot(s.AppendSnapshot(nil), someIncarnation)
		require.NoError(t, err)
		require.Equal(t, s.AppendSnapshot(nil), again.AppendSnapshot(nil))
	})
}
