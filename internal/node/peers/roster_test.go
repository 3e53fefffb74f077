package peers

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
)

func TestNoNameIsExpectedAtAReusedAddress(t *testing.T) {
	members := []metastore.Member{
		{Node: 1, Name: "a", Addr: "wiped"},
		{Node: 2, Name: "a", Addr: "wiped"},
		{Node: 3, Name: "b", Addr: "reused"},
		{Node: 4, Name: "c", Addr: "reused"},
		{Node: 5, Name: "d", Addr: "disposable", Liveness: metastore.Liveness{Disposable: true}},
		{Node: 6, Name: "e", Addr: "claimed"},
	}
	n := New(Config{Logger: zap.NewNop()})
	n.Join(membership.Joined{Node: 2}, membership.State{}, [][]metastore.Member{members})
	n.roster.Load().recordUnknown("claimed")

	require.Equal(t, "a", n.NameAt("wiped"))
	for _, addr := range []string{"reused", "disposable", "claimed"} {
		require.Empty(t, n.NameAt(addr), addr)
	}

	n.SetMembers([]metastore.Member{{Node: 7, Name: "f", Addr: "claimed"}})
	require.Equal(t, "f", n.NameAt("claimed"))
}
