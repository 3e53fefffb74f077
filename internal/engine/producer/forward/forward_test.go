package forward

import (
	"context"
	"fmt"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

func sampleRequest(id, after uint64) []byte {
	r := Request{ID: id, After: after, ReportSyncs: true, Batches: []Batch{
		{wire.Address{Incarnation: storage.Incarnation{7}, Partition: 3}, 300, []byte("ab")},
		{wire.Address{Incarnation: storage.Incarnation{8}}, 0, []byte("c")},
	}}
	return r.Encode()
}

func sampleResults() []byte {
	return encodeResults([]Result{{Index: 1, State: Synced}, {Index: 1, Base: 258}, {State: Failed, Error: []byte("no")}})
}

func sampleRequestForOutputs() []byte {
	r := Request{ID: 2, WantOutputs: true, Batches: []Batch{{Data: []byte("a")}, {Data: []byte("b")}, {Data: []byte("c")}}}
	return r.Encode()
}

func sampleOutputs() []byte {
	return encodeResults([]Result{{State: Applied, Base: 258, Outputs: [][]byte{[]byte("ab"), nil}}, {Index: 1, State: Applied, Base: 3}})
}

func TestFormatOfOutputs(t *testing.T) {
	want, err := os.ReadFile("testdata/outputs-v1.hex")
	require.NoError(t, err)
	require.Equal(t, string(want), fmt.Sprintf("%x\n%x\n", sampleRequestForOutputs(), sampleOutputs()))

	results, err := DecodeResults(sampleOutputs(), 2)
	require.NoError(t, err)
	require.Equal(t, [][]byte{[]byte("ab"), {}}, results[0].Outputs, "an empty output is not nil")

	unknownFlag := sampleRequestForOutputs()
	unknownFlag[17] |= 4
	_, err = DecodeRequest(unknownFlag)
	require.ErrorIs(t, err, raftlog.ErrRefused)
}

func TestFormat(t *testing.T) {
	want, err := os.ReadFile("testdata/forward-v1.hex")
	require.NoError(t, err)
	require.Equal(t, string(want), fmt.Sprintf("%x\n%x\n%x\n", sampleRequest(2, 1), EncodeCollect(2), sampleResults()))
	_, err = DecodeResults(sampleResults()[:5], 2)
	require.ErrorIs(t, err, raftlog.ErrOutcomeUnknown)
	_, err = DecodeResults(encodeResults([]Result{{Index: 2}}), 2)
	require.ErrorIs(t, err, raftlog.ErrOutcomeUnknown)
}

func FuzzFormat(f *testing.F) {
	for _, seed := range [][]byte{sampleRequest(2, 1), sampleRequest(2, 1)[:59], EncodeCollect(2), sampleResults(), nil} {
		f.Add(seed)
	}
	f.Add(sampleRequestForOutputs())
	f.Add(sampleOutputs())
	f.Fuzz(func(t *testing.T, data []byte) {
		if r, err := DecodeRequest(data); err == nil {
			require.Equal(t, data, r.Encode())
		} else {
			require.ErrorIs(t, err, raftlog.ErrRefused)
		}
		if id, err := decodeCollect(data); err == nil {
			require.Equal(t, data, EncodeCollect(id))
		}
		if results, err := DecodeResults(data, 2); err == nil {
			require.Equal(t, data, encodeResults(results))
		}
	})
}

// newServer commits the first batch of each request and hands out the second.
func newServer() (*Server, chan Reporter) {
	slow := make(chan Reporter, 8)
	return &Server{Keep: time.Second, Submit: func(_ context.Context, _ Batch, to Reporter) {
		if to.index == 0 {
			to.Report(Result{Base: 5})
		} else {
			slow <- to
		}
	}}, slow
}

func TestSlowBatchIsCollectedLater(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s, slow := newServer()
		response, err := s.Forward(t.Context(), 1, sampleRequest(2, 0))
		require.NoError(t, err)
		require.Equal(t, encodeResults([]Result{{Base: 5}}), response)
		_, err = s.Collect(t.Context(), 9, EncodeCollect(2))
		require.ErrorIs(t, err, errForgotten, "another node's request")

		second := <-slow
		for _, r := range []Result{{Index: 1, State: Synced}, {Index: 1, Base: 6}} {
			go second.Report(r)
			response, err = s.Collect(t.Context(), 1, EncodeCollect(2))
			require.NoError(t, err)
			require.Equal(t, encodeResults([]Result{r}), response)
		}
		require.Empty(t, s.parked)
	})
}

func TestOutputsAreBoundedAndNeverCollected(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		large := make([]byte, maxOutputBytes/4)
		applied := Result{State: Applied, Base: 5, Outputs: [][]byte{large, large}}
		var slow Reporter
		s := &Server{Keep: time.Second, Submit: func(_ context.Context, _ Batch, to Reporter) {
			if slow = to; to.index < 2 {
				to.Report(applied)
			}
		}}

		response, err := s.Forward(t.Context(), 1, sampleRequestForOutputs())
		require.NoError(t, err)
		require.Equal(t, encodeResults([]Result{applied, {Index: 1, State: Applied, Base: 5, Outputs: [][]byte{large}}}), response)

		slow.Report(Result{State: Applied, Base: 6, Outputs: [][]byte{[]byte("small")}})
		response, err = s.Collect(t.Context(), 1, EncodeCollect(2))
		require.NoError(t, err)
		require.Equal(t, encodeResults([]Result{{Index: 2, State: Applied, Base: 6}}), response)
	})
}

func TestUncollectedResultsExpire(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s, _ := newServer()
		_, err := s.Forward(t.Context(), 1, sampleRequest(2, 0))
		require.NoError(t, err)
		virtual.Sleep(2 * s.Keep)
		_, err = s.Collect(t.Context(), 1, EncodeCollect(2))
		require.ErrorIs(t, err, errForgotten)
	})
}

func TestRequestsAreSubmittedInOrder(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s, slow := newServer()
		for _, id := range []uint64{5, 3, 2, 1} { // 4 is lost
			go s.Forward(t.Context(), 1, sampleRequest(id, id-1))
			synctest.Wait()
		}
		for _, id := range []uint64{1, 2, 3, 5} {
			require.Equal(t, id, (<-slow).job.key.id)
		}
	})
}
