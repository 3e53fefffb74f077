package stele

import "github.com/stelelog/stele/internal/testhook"

func init() {
	testhook.Of = func(node any) testhook.Components {
		n := node.(*Node)
		c := testhook.Components{Joiner: n.entering.Load()}
		if p := n.net.parts.Load(); p != nil {
			c.Meta, c.Topics = p.meta, p.topics
		}
		return c
	}
}
