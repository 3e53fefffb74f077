package topictest

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/transport"
)

// A client is a client's place in the network.
type client struct {
	node    *stele.Node
	addr    string
	cutFrom map[int]bool // node numbers; -1 for all, including those added later
}

// Connect starts a client of the cluster, as [stele.Connect] does, and registers a cleanup that
// stops it. The nth client, counted from 0, is named "client-<n>". Its Abort method simulates
// a crash. It reaches both sides of a Partition. It has a client's credential, whose user is its Name,
// so a test can try its stele.Config.Authorize.
//
// The configure functions must not change its Cluster or Transport.
func (c *Cluster) Connect(configure ...func(*stele.ClientConfig)) *stele.Node {
	c.t.Helper()
	name := fmt.Sprint("client-", len(c.clients))
	cl := &client{addr: name + ":0", cutFrom: map[int]bool{}}
	cfg := stele.ClientConfig{Cluster: c.sim.Config(0).Cluster, Name: name, Transport: c.sim.Net.Transport(cl.addr)}
	if c.host != nil {
		tr := c.hostTransport(name, "")
		tr.from = cl.addr // a client's transport may have no address
		cfg.Transport = tr
	}
	c.clientAddrs.Store(cfg.Transport.Addr(), nil)

	for i := range min(c.Len(), maxAddrs) {
		cfg.Addrs = append(cfg.Addrs, c.sim.Member(i).Addr)
	}
	for _, f := range configure {
		f(&cfg)
	}
	ctx, cancel := context.WithTimeout(context.Background(), waitLimit)
	defer cancel()
	var err error
	if cl.node, err = stele.Connect(ctx, cfg); err != nil {
		c.t.Fatalf("topictest: connect %s: %v", name, err)
	}
	c.t.Cleanup(cl.node.Abort)
	c.clients = append(c.clients, cl)
	return cl.node
}

// restricting is a member's transport that takes each client for the user of its name.
type restricting struct {
	transport.Transport
	clientAddrs *sync.Map
}

func (t restricting) Start(id transport.Identity, h transport.Handler) error {
	return t.Transport.Start(id, restricted{h, t.clientAddrs})
}

// restricted handles only calls, since clients send nothing else.
type restricted struct {
	transport.Handler
	clientAddrs *sync.Map
}

func (h restricted) HandleCall(ctx context.Context, from transport.Peer, method string, req []byte) ([]byte, error) {
	if _, isClient := h.clientAddrs.Load(from.Addr); isClient {
		from.User = from.Name
	}
	return h.Handler.HandleCall(ctx, from, method, req)
}

// maxAddrs is the limit of stele.ClientConfig.Addrs.
const maxAddrs = 64

// CutClient silently drops the traffic between a client and the given nodes, or all nodes if
// none are given, as if the client had frozen. Cuts add up, and last until Heal.
func (c *Cluster) CutClient(node *stele.Node, nodes ...int) {
	c.t.Helper()
	at := slices.IndexFunc(c.clients, func(cl *client) bool { return cl.node == node })
	if at < 0 {
		c.t.Fatalf("topictest: CutClient: want a node that Connect returned")
	}
	cut := c.clients[at].cutFrom
	cut[-1] = cut[-1] || len(nodes) == 0
	for _, i := range nodes {
		c.check(i)
		cut[i] = true
	}
	c.applyClientCuts()
}

func (c *Cluster) applyClientCuts() {
	for _, cl := range c.clients {
		for i := range c.Len() {
			set := c.links.Heal
			addr := c.sim.Member(i).Addr
			if cl.cutFrom[-1] || cl.cutFrom[i] {
				set = c.links.Cut
			}
			set(cl.addr, addr)
			set(addr, cl.addr)
		}
	}
}
