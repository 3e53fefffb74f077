package topic

import (
	"encoding/hex"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/compact"
)

func conditionalBatch(producer ProducerBatch, next storage.Offset) Batch {
	var b BatchBuilder
	b.Reset(time.UnixMilli(1000))
	b.Append(&Record{Key: []byte("k"), Value: []byte("v")})
	return Batch{b.Build(BatchInfo{Incarnation: storage.Incarnation{1}, Producer: producer})}.withCondition(next)
}

func batchWithClauses() Batch {
	return conditionalBatch(ProducerBatch{}, 7).withClause(clauseCompacted, compact.Origin{Clean: 300, Horizon: 5}.Encode())
}

func TestClauseFormat(t *testing.T) {
	b := batchWithClauses()
	want, err := os.ReadFile("testdata/batch-v2.hex")
	require.NoError(t, err)
	require.Equal(t, strings.TrimSpace(string(want)), hex.EncodeToString(b.data))
	require.NoError(t, newerEntry(b.data))
	b.data[batchHeader] = 200
	b.sign()
	require.ErrorIs(t, newerEntry(b.data), ErrNewerEntry)
}

func FuzzClauses(f *testing.F) {
	f.Add(batchWithClauses().data)
	f.Fuzz(func(t *testing.T, data []byte) {
		if len(data) < batchHeader {
			return
		}
		Batch{data}.sign()
		newer := newerEntry(data)
		if b, _, err := ReadBatch(data); err == nil {
			require.NoError(t, newer)
			_ = b.conflict(0)
			_ = checkDeletes(new(compact.Guard), 0, b.data)
			_ = new(BatchRecords).checkProposal(b)
		}
	})
}

func TestConflictIsRemembered(t *testing.T) {
	s := newPartitionState(storage.Incarnation{1})
	apply := func(sequence Sequence, next storage.Offset) decision {
		var err error
		s, err = readSnapshot(s.appendSnapshot(nil), s.incarnation)
		require.NoError(t, err)
		return s.apply(s.index+1, storage.EntryNormal, conditionalBatch(ProducerBatch{ID: 1, Epoch: 1, First: sequence}, next).data)
	}
	conflict := &ConflictError{Expected: 1, Next: 0}
	require.Equal(t, conflict, apply(0, 1).err)
	require.Equal(t, storage.VerdictData, apply(1, 0).verdict)
	require.Equal(t, conflict, apply(0, 1).err, "a delayed copy, whose condition now holds")
	require.Equal(t, storage.VerdictDuplicate, apply(1, 0).verdict, "a retry, whose condition no longer holds")
}
