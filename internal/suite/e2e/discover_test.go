//go:build integration

package e2e

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// machines runs nodes with the TCP transport in virtual time. Node i has the address "ni:1".
type machines struct {
	t       *testing.T
	network pipenet.Network
}

func (m *machines) open(i int, cfg stele.Config) *stele.Node {
	cfg.Name = cmp.Or(cfg.Name, fmt.Sprint("n", i))
	cfg.Listener = m.network.Listen(fmt.Sprint("n", i, ":1"))
	cfg.Dir = "data"
	cfg.JournalBytes = 1 << 20
	cfg.DiskReserve = -1
	if cfg.FS == nil {
		cfg.FS = simfs.New(1)
	}
	if cfg.Dialer == nil {
		cfg.Dialer = m.dial
	}

	node, err := stele.Open(m.t.Context(), cfg)
	require.NoError(m.t, err)
	m.t.Cleanup(node.Abort)
	return node
}

func (m *machines) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	if strings.HasPrefix(addr, "dead") {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return m.network.Dial(ctx, network, addr)
}

func machineAddrs(prefix string, count int) (addrs []string) {
	for i := range count {
		addrs = append(addrs, fmt.Sprint(prefix, i, ":1"))
	}
	return addrs
}

func requireOneCluster(t *testing.T, within time.Duration, nodes ...*stele.Node) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), within)
	defer cancel()
	for _, node := range nodes {
		require.NoError(t, node.WaitReady(ctx), node.Name())
		require.Equal(t, nodes[0].Status().ClusterID, node.Status().ClusterID)
	}
}

func TestOnlyBootstrapCreatesACluster(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		m := &machines{t: t}
		cfg := stele.Config{Discover: func(context.Context) ([]string, error) { return machineAddrs("n", 4), nil }}
		nodes := []*stele.Node{m.open(0, cfg), m.open(1, cfg), m.open(2, cfg)}

		_, err := nodes[0].Bootstrap(t.Context(), stele.BootstrapOptions{})
		require.ErrorContains(t, err, "n3:1 cannot be reached")
		require.Equal(t, stele.OutcomeRetry, stele.OutcomeOf(err))
		require.Regexp(t, "joining: .*First check that discovery .* `stele init`", nodes[1].Readiness().String())

		nodes = append(nodes, m.open(3, cfg))
		var count atomic.Int32
		var calls sync.WaitGroup
		for _, node := range nodes {
			calls.Go(func() {
				created, err := node.Bootstrap(t.Context(), stele.BootstrapOptions{})
				if assert.NoError(t, err) && created {
					count.Add(1)
				}
			})
		}
		calls.Wait()
		require.EqualValues(t, 1, count.Load())
		requireOneCluster(t, 20*time.Second, nodes...)
		serves(t, nodes)

		// One member without a leader is enough to prevent a second cluster.
		for i := range 3 {
			nodes[i].Abort()
		}
		for i := range 3 {
			nodes[i] = m.open(i, cfg)
		}
		created, err := nodes[0].Bootstrap(t.Context(), stele.BootstrapOptions{})
		require.NoError(t, err)
		require.False(t, created)
		time.Sleep(10 * time.Second)
		require.Equal(t, stele.Joining, nodes[0].Readiness().Code)
		require.NotContains(t, nodes[0].Readiness().Reason, "stele init")
	})
}

func TestBootstrapErrors(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		m := &machines{t: t}
		alone := stele.BootstrapOptions{Expect: 1}
		_, err := m.open(0, stele.Config{Join: []string{"n0:1"}, Observer: true}).Bootstrap(t.Context(), alone)
		require.ErrorAs(t, err, new(*stele.ConfigError))

		node := m.open(1, stele.Config{Discover: func(context.Context) ([]string, error) { panic("broken") }})
		_, err = node.Bootstrap(t.Context(), stele.BootstrapOptions{Expect: -1})
		require.ErrorAs(t, err, new(*stele.InvalidError))

		time.AfterFunc(5*time.Second, node.Abort)
		_, err = node.Bootstrap(t.Context(), alone)
		require.ErrorContains(t, err, "Discover panicked")
		require.ErrorIs(t, err, stele.ErrClosed)
	})
}

// The Dialer takes each node first to itself, and then to the others in turn.
func TestJoinThroughANameThatTheDialerResolves(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		m := &machines{t: t}
		addrs := machineAddrs("n", longtest.Sizes(3, 9, 9))
		nodes := []*stele.Node{m.open(0, stele.Config{InitialMembers: []stele.Peer{{Name: "n0", Addr: "n0:1"}}})}
		for i := 1; i < len(addrs); i++ {
			var dials atomic.Int32
			dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
				if addr == "shop:1" {
					addr = addrs[(i+int(dials.Add(1))-1)%len(addrs)]
				}
				return m.dial(ctx, network, addr)
			}
			nodes = append(nodes, m.open(i, stele.Config{Join: []string{"shop:1"}, Dialer: dial}))
		}
		requireOneCluster(t, time.Minute, nodes...)
	})
}

// Discovery works once. It lists 500 dead addresses and one that another cluster has reused before the member's.
func TestStaleDiscoveryDoesNotHoldUpJoining(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		m := &machines{t: t}
		m.open(0, stele.Config{InitialMembers: []stele.Peer{{Name: "n0", Addr: "n0:1"}}})
		member := m.open(1, stele.Config{Cluster: "shop", InitialMembers: []stele.Peer{{Name: "n1", Addr: "n1:1"}}})

		var calls atomic.Int32
		discover := func(context.Context) ([]string, error) {
			switch calls.Add(1) {
			case 1:
				panic("broken")
			case 2:
				return append(machineAddrs("dead", 500), "n0:1", "n1:1"), nil
			}
			<-t.Context().Done()
			return nil, nil
		}
		node := m.open(2, stele.Config{Cluster: "shop", Discover: discover})
		requireOneCluster(t, 10*time.Second, member, node)
		require.NoError(t, node.Close(t.Context()))
	})
}

func TestRollingRestartFromInitialMembersToDiscovery(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		m := &machines{t: t}
		founders := []stele.Peer{{Name: "n0", Addr: "n0:1"}, {Name: "n1", Addr: "n1:1"}, {Name: "n2", Addr: "n2:1"}}
		disks := []*simfs.FS{simfs.New(0), simfs.New(1), simfs.New(2)}
		var nodes []*stele.Node
		for i, disk := range disks {
			nodes = append(nodes, m.open(i, stele.Config{InitialMembers: founders, FS: disk}))
		}
		serves(t, nodes)

		join := machineAddrs("n", 3)
		for i, disk := range disks {
			require.NoError(t, nodes[i].Close(t.Context()))
			nodes[i] = m.open(i, stele.Config{Join: join, FS: disk})
			requireOneCluster(t, 10*time.Second, nodes...)
			require.NoError(t, nodes[i].WaitInSync(t.Context()))
		}
		_, err := nodes[0].DescribeTopic(t.Context(), "orders")
		require.NoError(t, err)

		// The founders no longer form a cluster on empty disks.
		for _, node := range nodes {
			node.Abort()
		}
		for i := range nodes {
			nodes[i] = m.open(i, stele.Config{Join: join})
		}
		time.Sleep(time.Minute)
		require.Equal(t, stele.Joining, nodes[0].Readiness().Code)
	})
}

func TestJoinAtTheAddressOfADeadMember(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		m := &machines{t: t}
		cfg := stele.Config{Join: machineAddrs("n", 3)}
		nodes := []*stele.Node{m.open(0, cfg), m.open(1, cfg), m.open(2, cfg)}
		_, err := nodes[0].Bootstrap(t.Context(), stele.BootstrapOptions{})
		require.NoError(t, err)
		serves(t, nodes)

		// Joins need a cluster version that all founders must announce first.
		_, err = nodes[1].Internals().Await(t.Context(), "join", 0)
		require.NoError(t, err)

		nodes[0].Abort()
		cfg.Name = "successor"
		nodes[0] = m.open(0, cfg)
		requireOneCluster(t, 15*time.Second, nodes...)
	})
}

// The other two elect a leader, which then answers the third one's request to join.
func TestInitialMemberMissesTheResultOfBootstrap(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		m := &machines{t: t}
		var founder atomic.Pointer[stele.Node]
		var healed atomic.Bool
		dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
			node := founder.Load()
			created := node != nil && !node.Status().ClusterID.IsZero()
			if created && !healed.Load() && addr != "n1:1" {
				addr = "dead:1"
			}
			return m.dial(ctx, network, addr)
		}
		nodes := []*stele.Node{
			m.open(0, stele.Config{Join: machineAddrs("n", 3), Dialer: dial}),
			m.open(1, stele.Config{Join: []string{"n0:1"}}),
			m.open(2, stele.Config{Join: []string{"n0:1"}, Dialer: dial}),
		}
		founder.Store(nodes[0])
		_, err := nodes[0].Bootstrap(t.Context(), stele.BootstrapOptions{})
		require.NoError(t, err)
		requireOneCluster(t, 10*time.Second, nodes[:2]...)
		require.Equal(t, stele.Joining, nodes[2].Readiness().Code)

		healed.Store(true)
		requireOneCluster(t, 20*time.Second, nodes...)
		serves(t, nodes)
		require.Len(t, nodes[2].Members(), 3)
	})
}
