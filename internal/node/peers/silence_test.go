package peers

import (
	"encoding/binary"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/transport"
)

func TestCallsToASilentPeerFailUnsent(t *testing.T) {
	runTriangle(t, func(t *testing.T, tr *triangle) {
		call := func() (time.Duration, error) {
			began := time.Now()
			_, err := tr.nodes[1].Call(t.Context(), 3, probeMethod, nil)
			return time.Since(began), err
		}
		tr.net.Cut("n2", "n3")
		took, err := call()
		require.ErrorIs(t, err, raftlog.ErrOutcomeUnknown, "the call was in flight")
		require.Less(t, took, 8*time.Second)
		for _, want := range []time.Duration{recheckWait, 0} {
			took, err = call()
			require.Equal(t, want, took)
			require.ErrorIs(t, err, backoff.ErrSilent)
			require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(err))
			require.ErrorContains(t, err, "n3 does not answer at n3")
		}
		time.Sleep(recheckEvery)
		tr.net.HealAll()
		_, err = call()
		require.NoError(t, err, "a peer that has returned need not wait for the next round")
	})
}

func TestAClientCannotFence(t *testing.T) {
	runTriangle(t, func(t *testing.T, tr *triangle) {
		n, epoch := tr.nodes[2], binary.BigEndian.AppendUint64(nil, 1)
		client := transport.Peer{Identity: memberIdentity(1)}
		client.Node = uint64(NewClientID())
		_, err := n.HandleCall(t.Context(), client, fenceMethod, epoch)
		require.ErrorIs(t, err, raftlog.ErrRefused)
		_, err = tr.nodes[1].HandleCall(t.Context(), client, relayMethod, envelope{hop: toRelay, to: 2, method: fenceMethod}.wrap(epoch))
		require.ErrorContains(t, err, "is a client")
		require.NoError(t, n.Fenced())

		_, err = n.HandleCall(t.Context(), transport.Peer{Identity: memberIdentity(1)}, fenceMethod, epoch)
		require.NoError(t, err)
		require.Error(t, n.Fenced())
	})
}

func TestAPeerWhoseAddressWasTakenIsSilentAtOnce(t *testing.T) {
	runTriangle(t, func(t *testing.T, tr *triangle) {
		n := tr.nodes[1]
		silent := func() bool { return n.prober.route(2).silent.Load() }

		n.noteFailure(t.Context(), path{to: 2}, transport.ErrUnreachable)
		require.False(t, silent(), "one failed probe shows nothing")

		n.noteFailure(t.Context(), path{to: 2}, errOtherNode)
		require.True(t, silent())

		n.probe(t.Context(), path{to: 2})
		require.False(t, silent(), "the peer itself has answered")
	})
}
