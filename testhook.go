package stele

import (
	"time"

	"github.com/stelelog/stele/internal/invariant"
	"github.com/stelelog/stele/internal/testhook"
	"github.com/stelelog/stele/membership"
)

func init() {
	testhook.Of = func(node any) testhook.Components {
		n := node.(*Node)
		c := testhook.Components{Joiner: n.entering.Load()}
		if p := n.parts.Load(); p != nil {
			c.Meta, c.Topics = p.meta, p.topics
		}
		return c
	}
}

// membershipInterval returns the interval of the membership loops. It is zero,
// selecting each loop's default, unless package topictest opened the node.
func (n *Node) membershipInterval() time.Duration {
	if invariant.From(n.life).FastMembership {
		return 200 * time.Millisecond
	}
	return 0
}

// membershipRules returns r, with short delays if package topictest opened the node.
func (n *Node) membershipRules(r membership.Rules) membership.Rules {
	if invariant.From(n.life).FastMembership {
		r.CallTimeout, r.FailureMemory, r.ReplaceAfter = time.Second, time.Second, time.Second
		r.PromoteAfter = r.CallTimeout + n.membershipInterval()
	}
	return r
}
