package txnstate

import (
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
)

// version7Requests returns an offer, and a wait for one target.
func version7Requests() [][]byte {
	to := ext.Partition{Index: 3}
	return [][]byte{
		Request{Op: OpOffer, Session: 1, Sequence: 2, Nonce: 300, Items: []copystate.Item{{To: to, Batch: []byte("batch")}}}.Encode(),
		Request{Op: OpWait, Mark: copystate.Mark{Sequence: 2}, Items: []copystate.Item{{To: to}}}.Encode(),
	}
}

// version12Messages returns a wait that leaves out stalled targets, and its response.
func version12Messages() [][]byte {
	return [][]byte{
		Request{Op: OpAwait, Mark: copystate.Mark{Sequence: 2}, Items: []copystate.Item{{To: ext.Partition{Index: 3}}}}.Encode(),
		Response{Status: Stalled}.Encode(),
	}
}

func requireGolden(t *testing.T, path string, messages [][]byte) {
	got := fmt.Appendf(nil, "%x\n%x\n", messages[0], messages[1])
	if *rewrite {
		require.NoError(t, os.WriteFile(path, got, 0o644))
	}

	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), string(got))
}

func TestFormatOfVersion12(t *testing.T) {
	messages := version12Messages()
	requireGolden(t, "testdata/requests-v12.golden", messages)

	_, err := newReplica().Apply(ext.Entry{}, messages[0])
	require.ErrorIs(t, err, errMalformed, "a wait is no command")
}

func TestFormatOfVersion7(t *testing.T) {
	requests := version7Requests()
	requireGolden(t, "testdata/requests-v7.golden", requests)

	require.True(t, IsCommit(AsCommit(requests[0])))
	_, err := newReplica().Apply(ext.Entry{}, requests[0])
	require.ErrorIs(t, err, errMalformed, "an offer is no command")
}
