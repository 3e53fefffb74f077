package membership

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// Property: J15
func TestARequestOfANewerReleaseIsRefused(t *testing.T) {
	g := NewGenesis(GenesisConfig{
		Name: "d", Nonce: raftlog.Nonce{4}, State: State{Joined: &Joined{ClusterID: raftlog.ClusterID{1}, Node: 4, Replica: 300}},
		Random: func([]byte) {},
	})
	ask := genesisAsk{Kind: askGenesis, Name: "a", Nonce: raftlog.Nonce{1}, Process: 7, Round: 9}.encode()
	_, err := g.HandleCall(t.Context(), append([]byte{3}, ask[1:]...))
	var unsupported *metastore.UnsupportedError
	require.ErrorAs(t, err, &unsupported)
	require.ErrorIs(t, err, raftlog.ErrRefused)
}

// Calls lists the methods that a Steward handles.
func TestCallsAreHandled(t *testing.T) {
	s := &Steward{}
	for method := range Calls() {
		if method == Method {
			continue
		}
		_, err := s.HandleCall(t.Context(), method, []byte{9})
		var unsupported *metastore.UnsupportedError
		require.ErrorAs(t, err, &unsupported)
		require.ErrorContains(t, err, "version 9", method)
	}
	_, err := s.HandleCall(t.Context(), "member.other", []byte{1})
	require.ErrorContains(t, err, `does not support method "member.other"`)
}
