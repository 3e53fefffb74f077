package stele_test

import (
	"context"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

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
			cfg.FS = simfs.New(1)
			for range 2 { // the first attempt leaves a directory
				err := tryOpen(t, cfg)
				require.ErrorAs(t, err, new(*stele.ConfigError), name)
				require.ErrorContains(t, err, "list only this node in InitialMembers", name)
			}
		}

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

// soleMember returns the Config of a node that lists only itself, at an address on which it does not listen.
func soleMember(network *pipenet.Network, listen, listed string) stele.Config {
	return stele.Config{
		Dir:            "data",
		FS:             simfs.New(1),
		DiskReserve:    -1,
		Name:           "a",
		InitialMembers: []stele.Peer{{Name: "a", Addr: listed}},
		Listener:       network.Listen(listen),
		Dialer:         network.Dial,
	}
}

// awaitReady opens a node, and waits for a while until it is ready.
func awaitReady(t *testing.T, cfg stele.Config, limit time.Duration) (*stele.Node, error) {
	node, err := stele.Open(t.Context(), cfg)
	require.NoError(t, err)
	t.Cleanup(node.Abort)

	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	return node, node.WaitReady(ctx)
}

func TestASoleInitialMemberNeedNotReachItsOwnAddress(t *testing.T) {
	for name, dial := range map[string]func(context.Context) error{
		"refused": func(context.Context) error { return syscall.ECONNREFUSED },
		"no name": func(context.Context) error { return &net.DNSError{Err: "no such host", IsNotFound: true} },
		"dropped": func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				var network pipenet.Network
				cfg := soleMember(&network, "private:1", "public:1")
				cfg.Dialer = func(ctx context.Context, _, _ string) (net.Conn, error) { return nil, dial(ctx) }

				node, err := awaitReady(t, cfg, 4*time.Second)
				require.NoError(t, err)
				_, err = node.CreateTopic(t.Context(), "t", stele.TopicConfig{})
				require.NoError(t, err)
			})
		})
	}
}

func TestASoleInitialMemberFoundsNoClusterIfAnotherNodeHasItsAddress(t *testing.T) {
	for name, cluster := range map[string]string{"a copy of its Config": "", "another cluster": "other"} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				var network pipenet.Network
				first := soleMember(&network, "a:1", "a:1")
				first.Cluster = cluster
				_, err := awaitReady(t, first, time.Second)
				require.NoError(t, err)

				second, err := awaitReady(t, soleMember(&network, "b:1", "a:1"), 30*time.Second)
				require.Error(t, err)
				require.Zero(t, second.Status().ClusterID)
			})
		})
	}
}
