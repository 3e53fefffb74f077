package stele

import (
	"context"
	"time"

	"github.com/stelelog/stele/internal/invariant"
	"github.com/stelelog/stele/internal/node/adapter"
	"github.com/stelelog/stele/membership"
)

// Internals is reserved for the packages of this module. Its result may change in any
// release.
func (n *Node) Internals() adapter.Node {
	return adapter.Node{
		Parts:         n.components(),
		Await:         n.awaitComponents,
		Bind:          func(ctx context.Context) (context.Context, func(*error)) { return n.bind(ctx, n.parts.Load()) },
		Closed:        n.ctx.Done(),
		Stopped:       n.closed,
		Status:        n.statusSource,
		ReadyProbe:    n.readyProbe,
		Drained:       n.drained,
		Survey:        n.survey,
		Problems:      n.problems,
		RequireMember: n.requireMember,
		AnnounceStop:  n.announceStop,
		SkipTurn:      n.turn.Skip,
		EndWork:       n.endWork,
		HasStopped:    n.net.HasStopped,
		HoldClients:   n.net.HoldClients,
		Logger:        n.cfg.Logger,
		Gate:          n.net.Gate(),
		Credentials:   n.credentials,
	}
}

func (n *Node) drained() bool {
	p := n.parts.Load()
	return p != nil && p.gate.Closing()
}

func (n *Node) components() adapter.Parts {
	c := adapter.Parts{Cluster: n.ids().ClusterID, Joiner: n.initialJoiner.Load()}
	if p := n.parts.Load(); p != nil {
		c.Meta = p.meta
		c.Topics = p.topics
		c.Groups = p.groups
		c.Ingress = p.ingress
		c.States = p.states
		c.Transactions = p.txns
	}
	return c
}

func (n *Node) awaitComponents(ctx context.Context, call string, version uint64) (adapter.Parts, error) {
	err := n.perform(ctx, call, func(p *parts) error { return p.meta.Require(version) })
	return n.components(), err
}

// membershipInterval returns the interval of the membership loops. It is zero,
// selecting each loop's default, unless package topictest opened the node.
func (n *Node) membershipInterval() time.Duration {
	if invariant.From(n.ctx).FastMembership {
		return 200 * time.Millisecond
	}
	return 0
}

// membershipRules returns r, with short delays if package topictest opened the node.
func (n *Node) membershipRules(r membership.Rules) membership.Rules {
	if invariant.From(n.ctx).FastMembership {
		r.CallTimeout = time.Second
		r.FailureMemory = time.Second
		r.ReplaceAfter = time.Second
		r.PromoteAfter = r.CallTimeout + n.membershipInterval()
	}
	return r
}
