package peers

import (
	"context"
	_ "embed"
	"math"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/internal/network/msglimit"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/transport"
)

//go:embed testdata/split-v1.golden
var goldenSplit string

func TestGoldenSplitCode(t *testing.T) {
	require.Equal(t, goldenSplit, remainder{id: responseID{0: 7, 15: 9}, bytes: 1 << 20}.code()+"\n")
}

func FuzzSplitCode(f *testing.F) {
	f.Add(strings.TrimSpace(goldenSplit))
	f.Fuzz(func(t *testing.T, code string) {
		if r, ok := parseSplitCode(code); ok {
			require.Equal(t, strings.ToLower(code), r.code())
			require.LessOrEqual(t, r.bytes, msglimit.Full)
		}
	})
}

func TestLimitLeavesSpaceForTheLargestEnvelope(t *testing.T) {
	e := envelope{hop: toTarget, to: math.MaxUint64}
	e.origin.Addr = strings.Repeat("a", maxString)
	e.origin.Name = strings.Repeat("n", 179)
	e.origin.Node = math.MaxUint64
	e.origin.Epoch = math.MaxUint64
	e.origin.Process = math.MaxUint64
	require.Error(t, storage.ValidateName(e.origin.Name+"n"))

	limit := msglimit.Of(msglimit.Supported)
	for e.method = range topic.Calls() {
		require.Error(t, limit.CheckRequest(int(limit)-len(e.wrap(nil))+1), e.method)
	}
}

func TestSplitResponseIsCollectedThroughARelay(t *testing.T) {
	runTriangle(t, func(t *testing.T, tr *triangle) {
		call := func() ([]byte, error) {
			go func() { tr.block <- struct{}{} }()
			return tr.nodes[1].Call(t.Context(), 3, status.Method, nil)
		}
		whole, err := call()
		require.NoError(t, err)

		held := &tr.nodes[3].held
		held.patience = time.Second
		tr.nodes[3].limit.Store(int64(len(whole)/3 + 1))
		collected, err := call()
		require.NoError(t, err)
		require.Equal(t, whole, collected)
		require.EqualValues(t, 2, tr.reports.Load(), "the request is executed once")
		require.Empty(t, held.all)

		// The part cannot be requested, which must not look as if the call was never sent.
		announced := &transport.RemoteError{Code: remainder{bytes: 1}.code()}
		_, err = tr.nodes[1].collect(t.Context(), 0, "nobody", announced)
		require.Equal(t, raftlog.OutcomeUnknown, raftlog.OutcomeOf(tr.nodes[1].handleCallError("nobody", status.Method, err)))
	})
}

func TestHeldResponsesAreBounded(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		h := heldResponses{maxBytes: 30, patience: 10 * time.Second}
		add := func(user string) remainder { return h.add(transport.Peer{User: user}, make([]byte, 10)) }
		ask := func(r remainder) error {
			_, err := h.part(r.encode(), 4)
			return err
		}

		oldest := add("greedy")
		idle := add("greedy")
		newest := add("greedy")
		other := add("other")
		require.ErrorIs(t, ask(newest), errResponseDropped)
		require.NoError(t, ask(other))
		require.ErrorIs(t, ask(remainder{id: other.id, bytes: 11}), errMalformedPart)

		for range 2 {
			time.Sleep(6 * time.Second)
			require.NoError(t, ask(oldest))
		}
		require.ErrorIs(t, ask(idle), errResponseDropped)
	})
}

func TestLimitIsLearnedFromTCP(t *testing.T) {
	dial := func(context.Context, string, string) (net.Conn, error) { return nil, net.ErrClosed }
	for size, want := range map[int]msglimit.Limit{0: msglimit.None, 4 << 20: 4 << 20, 64 << 20: msglimit.None} {
		tcp, err := transport.NewTCP(transport.TCPConfig{MaxFrame: size, Dialer: dial}) // without a listener, as for a client
		require.NoError(t, err)
		n := New(Config{Logger: zap.NewNop()})
		n.Transport = tcp
		require.NoError(t, tcp.Start(memberIdentity(1), n))

		n.LearnLimit(t.Context())
		require.Equal(t, want, n.Limit())
		require.NoError(t, n.Close())
	}
}
