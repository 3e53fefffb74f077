package peers

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/transport"
)

// The TCP transport passes on neither from a client, but another transport may.
func TestFramesAndStreamsAreForMembers(t *testing.T) {
	n := New(Config{Logger: zap.NewNop(), Gate: permit.NewGate(nil, zap.NewNop()), FencedEpoch: func(error) (uint64, bool) { return 0, false }})
	for _, node := range []uint64{1, uint64(NewClientID())} {
		from := transport.Peer{User: "worker", Identity: transport.Identity{Node: node}}
		n.HandleFrame(from, transport.Control, []byte{1})
		require.True(t, permit.IsDenial(n.HandleStream(t.Context(), from, "meta.snapshot", nil)))
	}
	require.EqualValues(t, 4, n.Gate().Denied()[auth.Client])
}

func TestUserLeavesHalfOfARelay(t *testing.T) {
	r := relay{held: map[relayKey]int{}}
	fits := func(user string, node uint64) (n int) {
		for e := (envelope{to: 2, origin: transport.Peer{User: user, Identity: transport.Identity{Node: node}}}); ; n++ {
			if _, err := r.reserve(e, 1, 400); err != nil {
				return n
			}
		}
	}
	client := uint64(NewClientID())
	require.Equal(t, []int{100, 100, 0, 200}, []int{fits("a", client), fits("b", client), fits("c", client), fits("", 1)})
}
