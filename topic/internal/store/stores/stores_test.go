package stores

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/store/rsm"
)

type echo struct{ Store }

func (echo) Apply(e rsm.Entry) ([]byte, error) { return e.Command, nil }

func TestResultsAreBoundedInSizeAndAge(t *testing.T) {
	r := recorder{Store: echo{}}
	apply := func(offset storage.Offset, size int, second int64) {
		_, err := r.Apply(rsm.Entry{Offset: offset, Command: make([]byte, size), Time: time.Unix(second, 0)})
		require.NoError(t, err)
	}
	for offset := range storage.Offset(20) {
		apply(2*offset, 1<<20, 0)
	}
	has := func(offset storage.Offset) bool { _, ok := r.result(offset); return ok }
	require.Equal(t, []bool{false, true, false, true}, []bool{has(0), has(20), has(21), has(38)})
	require.LessOrEqual(t, r.bytes, maxResultBytes+2<<20)
	apply(40, 1, resultSeconds+1)
	require.Len(t, r.results, 1)
}

func FuzzRequest(f *testing.F) {
	golden := []byte{1, 2, 0xac, 0x02, 'q'}
	require.Equal(f, golden, request{opQuery, 300, []byte("q")}.encode())
	f.Add(golden)
	f.Fuzz(func(t *testing.T, data []byte) {
		if r, err := decodeRequest(data); err == nil {
			again, err := decodeRequest(r.encode())
			require.NoError(t, err)
			require.Equal(t, r, again)
		}
	})
}
