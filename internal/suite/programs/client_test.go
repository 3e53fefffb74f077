//go:build integration

package programs

import (
	"context"
	"fmt"
	"math/rand/v2"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// The long-lived client of an outage, as the network and the application know it.
const (
	clientAddr  = "client:0"
	clientIndex = -1
)

// connect starts a client, which reaches every node that is online.
func (o *outage) connect(ctx context.Context, addr string, members []string) (*stele.Node, error) {
	return stele.Connect(ctx, stele.ClientConfig{Cluster: "test", Addrs: members, Transport: testcluster.Firewall{Transport: o.c.Net.Transport(addr), Blocked: &o.dials}})
}

// startClient runs the application on a client that was given one address.
func (o *outage) startClient() {
	o.must("connect", func(ctx context.Context) (err error) {
		o.client, err = o.connect(ctx, clientAddr, []string{o.c.Member(0).Addr})
		return err
	})
	o.c.T.Cleanup(o.client.Abort)
	o.app.start(clientIndex, o.client)
}

// probeClient writes with the long-lived client, and reads with new ones.
func (r *round) probeClient() {
	var members []string
	for i := range r.founders {
		members = append(members, r.c.Member(i).Addr)
	}
	all := r.partitionsOf("orders", "pairs")
	for _, k := range rand.New(rand.NewPCG(r.seed, uint64(r.age))).Perm(len(all))[:3] {
		tp := all[k]
		p := func(o *oracle) bool { return o.available(o.metadata) && o.available(o.partitions[tp]) }
		r.wg.Go(func() {
			var value string
			var n *stele.Node
			if !r.expect(p, 0, "the client writes "+r.describe(tp), func(ctx context.Context) (err error) {
				value, err = r.app.produce(ctx, clientIndex, tp, plainValue)
				return err
			}) || !r.expect(p, 0, "a new client connects", func(ctx context.Context) (err error) {
				n, err = r.connect(ctx, value+":0", members)
				return err
			}) {
				return
			}
			defer n.Abort()
			r.expect(p, 0, fmt.Sprintf("a new client reads %s from %s", value, r.describe(tp)), func(ctx context.Context) error {
				return readUntil(ctx, n, tp, value)
			})
		})
	}
}
