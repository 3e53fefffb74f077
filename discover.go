package stele

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/node/discovery"
	"github.com/stelelog/stele/internal/problem"
	"github.com/stelelog/stele/membership"
)

const (
	// discoveryInterval is how often a member looks for another cluster of its name.
	discoveryInterval = 30 * time.Second
	// duplicateRounds is for how many rounds it then remembers one. A name that a Dialer resolves may
	// lead to another node each time.
	duplicateRounds = 3
)

// discovers reports whether the node looks for its cluster, instead of having initial members.
func (c *Config) discovers() bool { return len(c.Join) > 0 || c.Discover != nil }

// withMachineDefaults gives a node that discovers its cluster the machine's address. It is
// apart from withDefaults, because a client has Join too and must not listen.
func (c Config) withMachineDefaults(ctx context.Context) Config {
	if c.discovers() && c.Advertise == "" && c.Transport == nil {
		listen := c.Listen
		if c.Listener != nil {
			listen = c.Listener.Addr().String()
		}
		c.Advertise = discovery.MachineAddr(ctx, listen, c.Join, c.Dialer != nil)
	}
	return c
}

// newDiscovery returns the source of addresses, which the caller must run. It precedes the start of the transport.
func (n *Node) newDiscovery() *discovery.Source {
	cfg := discovery.Config{
		Join:      n.cfg.Join,
		Discover:  n.cfg.Discover,
		Advertise: n.cfg.Advertise,
		CheckAddr: n.cfg.checkAddr,
		Logger:    n.log,
	}
	if n.cfg.Transport == nil { // otherwise that defines the addresses
		cfg.Lookup = net.DefaultResolver.LookupNetIP
	}

	source := discovery.New(cfg)
	n.cfg.Dialer = source.ObserveDialer(n.cfg.Dialer)
	return source
}

// watchDiscovery reports a second cluster, and a callback whose failure would keep new nodes out.
func (n *Node) watchDiscovery() {
	failing := n.problems.Track(problem.DiscoveryFailing)
	defer failing.End()
	duplicate := n.problems.Track(problem.ClusterDuplicated)
	defer duplicate.End()

	remember := 0
	for n.cfg.discovers() && clock.Sleep(n.ctx, clock.System(), discoveryInterval, nil) == nil && n.failure() == nil {
		addrs := n.discovery.Recent(n.ctx)
		if err := n.discovery.Err(); err != nil && n.cfg.Discover != nil { // Join may name nodes that have left long ago
			failing.Fail(problem.Subject{}, err)
		} else {
			failing.End()
		}

		if others := n.net.OtherCluster(n.ctx, addrs); len(others) > 0 {
			duplicate.Fail(problem.Subject{}, fmt.Errorf("the other cluster has nodes at %s", strings.Join(others, ", ")))
			remember = duplicateRounds
		} else if remember--; remember <= 0 {
			duplicate.End()
		}
	}
}

// clusterNotFound returns the result of a waiting node's last attempt to enter a cluster, if no member
// responded and none will form by itself. The kind of problem has the advice.
func (n *Node) clusterNotFound() (*problem.Kind, error) {
	joiner := n.initialJoiner.Load()
	if joiner == nil || n.genesis.State().Belongs() {
		return nil, nil
	}
	if names := n.genesis.Renounced(); len(names) > 0 {
		return problem.ClusterLost, fmt.Errorf("these nodes have seen an earlier cluster, and form no new one: %s", strings.Join(names, ", "))
	}

	attempt, ok := errors.AsType[*membership.LeaderlessError](joiner.Waiting())
	isMember := func(t membership.Tried) bool { return t.Answer == membership.ReplyNotLeader }
	if !ok || slices.ContainsFunc(attempt.Tried, isMember) {
		return nil, nil
	}

	kind := problem.ClusterNotFound
	if n.genesis.State().Renounced { // Bootstrap would not help
		kind = problem.ClusterLost
	}
	return kind, errors.Join(n.discovery.Err(), attempt)
}
