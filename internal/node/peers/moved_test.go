package peers

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/transport"
)

// listeningAt is a transport that has only an address.
type listeningAt struct {
	transport.Transport
	addr string
}

func (l listeningAt) Addr() string { return l.addr }

func TestOnlyAMovedNodeGreetsAndItStillExpectsNames(t *testing.T) {
	n := New(Config{Logger: zap.NewNop()})
	n.Join(membership.Joined{Node: 1}, membership.State{}, [][]metastore.Member{{
		{Node: 1, Name: "a", Addr: "first"},
		{Node: 2, Name: "b", Addr: "second"},
		{Node: 3, Name: "c", Addr: "third"},
	}})
	n.dueProbes(false)

	n.Transport = listeningAt{addr: "first"}
	require.Empty(t, n.greetAddrs())

	n.Transport = listeningAt{addr: "second"}
	require.Equal(t, []string{"first", "third"}, n.greetAddrs())
	require.Equal(t, "c", n.NameAt("third"))

	for _, l := range n.prober.mu.links {
		l.answered(0)
	}
	require.Empty(t, n.greetAddrs())
}
