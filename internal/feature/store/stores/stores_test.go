package stores

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/storage"
)

type echo struct{ Store }

func (echo) Apply(e rsm.Entry) ([]byte, error) { return e.Command, nil }

func TestResultsAreBoundedInSizeAndAge(t *testing.T) {
	r := newResultBudget(0).newRecorder(echo{})
	apply := func(offset storage.Offset, size int, second int64) {
		_, err := r.Apply(rsm.Entry{Offset: offset, Command: make([]byte, size), Time: time.Unix(second, 0)})
		require.NoError(t, err)
	}
	for offset := range storage.Offset(20) {
		apply(2*offset, 1<<20, 0)
	}
	has := func(offset storage.Offset) bool { _, ok := r.result(offset); return ok }
	require.Equal(t, []bool{false, true, false, true}, []bool{has(0), has(20), has(21), has(38)})
	require.Empty(t, r.resultsFrom(0, 40), "a later result must not take the place of a missing one")
	require.Len(t, r.resultsFrom(20, 3), 1)
	require.LessOrEqual(t, r.bytes.Load(), int64(maxResultBytes+2<<20))
	apply(40, 1, resultSeconds+1)
	require.Len(t, r.results, 1)
}

func TestStoresShareTheMemoryForResults(t *testing.T) {
	b := newResultBudget(16 << 20)
	value := make([]byte, 64<<10-resultOverhead)
	burst := func(results storage.Offset, second int64) *recorder {
		r := b.newRecorder(echo{})
		for offset := range results {
			_, err := r.Apply(rsm.Entry{Offset: offset, Command: value, Time: time.Unix(second, 0)})
			require.NoError(t, err)
			require.LessOrEqual(t, b.bytes.Load(), b.limit+64<<10)
		}
		return r
	}
	quiet := burst(2, 0)
	for range 20 {
		burst(100, 0)
	}
	require.Len(t, quiet.results, 2, "the stores with most results give them up")
	require.Len(t, burst(150, resultSeconds+1).results, 150, "idle stores give up theirs first")
	for len(b.recorders) > 0 {
		b.forget(b.recorders[0])
	}
	require.Zero(t, b.bytes.Load())
}

func FuzzRequest(f *testing.F) {
	golden := []byte{1, 2, 0xac, 0x02, 'q'}
	require.Equal(f, golden, request{opQuery, 300, []byte("q")}.encode())
	require.Equal(f, []byte{1, 4, 0}, request{op: opEpoch}.encode())
	f.Add(golden)
	f.Add([]byte{1, 4, 0})
	f.Fuzz(func(t *testing.T, data []byte) {
		if r, err := decodeRequest(data); err == nil {
			again, err := decodeRequest(r.encode())
			require.NoError(t, err)
			require.Equal(t, r, again)
		}
	})
}
