//go:build integration

package clienttest

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/transport"
)

// mappedPorts reaches each member at a port of localhost, and none at its own address.
type mappedPorts struct {
	transport.Transport
	members map[string]string
}

func (m mappedPorts) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	if member, ok := m.members[to]; ok {
		return m.Transport.Call(ctx, member, method, req)
	}
	return m.Transport.Call(ctx, "nowhere:1", method, req)
}

// connectMapped starts a cluster with a partition on each member, and connects a client through mapped ports. The
// function returns the index of the member that relays for the client.
func connectMapped(c *testcluster.Cluster) (_ *stele.Node, entrance func() int) {
	t := c.T
	c.StartAll()
	c.Sleep(5 * time.Second) // the cluster's version is raised
	must(c.Node(0).CreateTopic(t.Context(), "orders", stele.TopicConfig{Partitions: 3, Replicas: 1}))

	ports := mappedPorts{c.Net.Transport("client:0"), map[string]string{}}
	var addrs []string
	for i := range c.Size() {
		addrs = append(addrs, fmt.Sprint("localhost:900", i))
		ports.members[addrs[i]] = c.Member(i).Addr
	}
	n := must(stele.Connect(t.Context(), stele.ClientConfig{Cluster: "test", Addrs: addrs, Transport: ports}))
	t.Cleanup(n.Abort)
	c.Sleep(5 * time.Second)

	return n, func() int {
		for i, addr := range addrs {
			if strings.Contains(n.Readiness().Reason, "relaying through "+addr) {
				return i
			}
		}
		require.Fail(t, "the client has no entrance", n.Readiness().Reason)
		return 0
	}
}

func TestAClientLeavesAnEntranceThatHasLostALink(t *testing.T) {
	testcluster.Run(t, testcluster.Options{NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		n, entrance := connectMapped(c)
		producer := must(n.NewProducer(stele.ProducerConfig{}))

		from := c.Member(entrance()).Addr
		to := c.Member((entrance() + 1) % c.Size()).Addr
		c.Net.Cut(from, to)
		c.Net.Cut(to, from)
		c.Sleep(12 * time.Second)

		for range 8 {
			for p := range uint32(3) {
				soon(c.T, "write", func(ctx context.Context) error { return errOf(producer.ProduceTo(ctx, "orders", p, record("x"))) })
			}
			c.Sleep(time.Second)
		}
	})
}

func TestAClientKeepsItsEntranceIfAnotherMemberDies(t *testing.T) {
	testcluster.Run(t, testcluster.Options{NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		_, entrance := connectMapped(c)
		before := entrance()

		// A new metadata leader would make the client ask the other addresses.
		dead := (before + 1) % c.Size()
		if dead == c.MetadataLeader() {
			dead = (before + 2) % c.Size()
		}
		c.Kill(dead)

		for range 40 {
			c.Sleep(time.Second)
			require.Equal(c.T, before, entrance())
		}
	})
}
