//go:build integration

package e2e

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// A movingCluster has three members on the TCP transport, which can restart at other addresses.
type movingCluster struct {
	t       *testing.T
	network pipenet.Network
	configs [3]stele.Config
	nodes   []*stele.Node
	dials   atomic.Int64
}

func startMoving(t *testing.T, withTLS bool) *movingCluster {
	c := &movingCluster{t: t}
	ca := newAuthority(t)
	for i := range c.configs {
		cfg := &c.configs[i]
		cfg.Cluster = "orders"
		cfg.Name = fmt.Sprint("node-", i)
		cfg.Dir = "data"
		cfg.FS = simfs.New(uint64(i))
		cfg.JournalBytes = 1 << 20
		cfg.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
			c.dials.Add(1)
			return c.network.Dial(ctx, network, addr)
		}
		if withTLS {
			cfg.TLS = ca.tls(t, cfg.Name)
		}
	}

	c.restartAt(0, 1, 2)
	time.Sleep(10 * time.Second) // heartbeats record the addresses
	return c
}

// restartAt stops all nodes, and starts node i on hosts[i]. Each node knows only its own new address.
func (c *movingCluster) restartAt(hosts ...int) {
	for _, n := range c.nodes {
		n.Abort()
	}
	c.nodes = nil

	for i, host := range hosts {
		cfg := c.configs[i]
		for j := range c.configs {
			cfg.InitialMembers = append(cfg.InitialMembers, stele.Peer{Name: c.configs[j].Name, Addr: fmt.Sprintf("host-%d:1", j)})
		}
		cfg.InitialMembers[i].Addr = fmt.Sprintf("host-%d:1", host)
		if host < len(c.configs) && host != i {
			cfg.InitialMembers[host].Addr = "unknown:1" // no two members may have one address
		}
		cfg.Listener = c.network.Listen(cfg.InitialMembers[i].Addr)

		n, err := stele.Open(c.t.Context(), cfg)
		require.NoError(c.t, err)
		c.t.Cleanup(n.Abort)
		c.nodes = append(c.nodes, n)
	}

	ctx, cancel := context.WithTimeout(c.t.Context(), 15*time.Second)
	defer cancel()
	for _, n := range c.nodes {
		require.NoError(c.t, n.WaitReady(ctx))
	}
}

func TestNodesRestartAtEachOthersAddresses(t *testing.T) {
	for _, withTLS := range []bool{false, true} {
		for name, hosts := range map[string][]int{"all three": {1, 2, 0}, "two, without the third": {1, 0}} {
			t.Run(fmt.Sprint(name, ", TLS ", withTLS), func(t *testing.T) {
				virtual.Test(t, func(t *testing.T) {
					c := startMoving(t, withTLS)
					c.restartAt(hosts...)
					if len(hosts) < len(c.configs) {
						return
					}
					serves(t, c.nodes)

					// The nodes stop looking for each other.
					time.Sleep(20 * time.Second)
					dials := c.dials.Load()
					time.Sleep(10 * time.Second)
					require.Equal(t, dials, c.dials.Load())
				})
			})
		}
	}
}
