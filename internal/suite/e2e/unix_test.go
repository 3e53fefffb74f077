//go:build integration

package e2e

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/platform"
)

func TestClusterOnUnixSockets(t *testing.T) {
	longtest.SkipSlow(t)
	platform.NeedUnix(t, "Unix sockets")
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	// The path of t.TempDir can exceed the limit for sockets.
	sockets, err := os.MkdirTemp("", "stele")
	require.NoError(t, err)
	defer os.RemoveAll(sockets)
	members := []stele.Peer{{Name: "a", Addr: filepath.Join(sockets, "a")}, {Name: "b", Addr: filepath.Join(sockets, "b")}}
	var nodes []*stele.Node
	for _, cfg := range []stele.Config{
		{Name: "a", InitialMembers: members},
		{Name: "b", InitialMembers: members},
		{Name: "c", Join: []string{members[0].Addr}},
	} {
		cfg.Dir, cfg.DiskReserve = t.TempDir(), -1
		cfg.Listener, err = net.Listen("unix", filepath.Join(sockets, cfg.Name))
		require.NoError(t, err)
		_, err = stele.Open(ctx, cfg)
		require.ErrorContains(t, err, "with Dialer also a Unix socket path")

		cfg.Dialer = new(net.Dialer).DialContext
		node, err := stele.Open(ctx, cfg)
		require.NoError(t, err)
		defer node.Abort()
		nodes = append(nodes, node)
	}
	require.NoError(t, nodes[2].WaitReady(ctx))
	_, err = nodes[2].CreateTopic(ctx, "orders", stele.TopicConfig{Partitions: 3})
	require.NoError(t, err)
	for i, node := range nodes {
		p, err := node.NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		for partition := range uint32(3) {
			at, err := p.ProduceTo(ctx, "orders", partition, stele.Record{})
			require.NoError(t, err)
			require.EqualValues(t, i, at[0].Offset)
		}
	}
}
