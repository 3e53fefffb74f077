package stele_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

func TestANodeWithoutItsPeersFoundsNoCluster(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var network pipenet.Network
		networked := func(cfg stele.Config) stele.Config {
			cfg.Listener = network.Listen("a:1")
			cfg.Dialer = network.Dial
			return cfg
		}

		for name, cfg := range map[string]stele.Config{
			"a name of its own":   networked(stele.Config{Name: "node-2"}),
			"disposable":          networked(stele.Config{Disposable: true}),
			"an empty Join":       {Join: strings.Fields("")},
			"empty first members": {InitialMembers: []stele.Peer{}},
		} {
			advice := "list only this node in InitialMembers"
			if cfg.Listener == nil {
				advice = "it is enough to leave Join and InitialMembers nil"
			}

			cfg.FS = simfs.New(1)
			for range 2 { // the first attempt leaves a directory
				err := tryOpen(t, cfg)
				require.ErrorAs(t, err, new(*stele.ConfigError), name)
				require.ErrorContains(t, err, advice, name)
			}
		}

		require.NoError(t, tryOpen(t, stele.Config{}), "both lists are nil")
		require.NoError(t, tryOpen(t, stele.Config{Name: "till-7"}), "no other node can reach it")
		require.NoError(t, tryOpen(t, networked(stele.Config{Name: "node-1"})))
		require.NoError(t, tryOpen(t, networked(stele.Config{Cluster: "centre"})), "as the centre of a mirror")

		disk := simfs.New(1)
		require.Error(t, tryOpen(t, networked(stele.Config{FS: disk, Name: "a"})))
		node, err := stele.Open(t.Context(), networked(stele.Config{
			Dir: "data", FS: disk, DiskReserve: -1, Name: "a", InitialMembers: []stele.Peer{{Name: "a", Addr: "a:1"}},
		}))
		require.NoError(t, err, "the advice works")
		require.NoError(t, node.WaitReady(t.Context()))
		node.Abort()
		require.NoError(t, tryOpen(t, networked(stele.Config{FS: disk, Name: "a"})), "a node that has run alone goes on")
	})
}
