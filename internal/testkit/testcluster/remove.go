package testcluster

import (
	"github.com/stelelog/stele"
	"github.com/stelelog/stele/metastore"
)

// RemoveSilent removes a disposable member that is down or isolated, through member via, without
// waiting until it counts as dead. automatic is the value of its Tombstone.Automatic.
func (c *Cluster) RemoveSilent(via int, id stele.NodeID, automatic bool) {
	c.T.Helper()
	meta := c.Node(via).Internals().Meta
	c.EventuallyLong(func() bool {
		m, ok := meta.Member(id)
		replicas, _, _ := meta.Load(id)
		switch {
		case ok && !m.Liveness.Draining():
			m.Liveness.Departure = metastore.Drains
			m.Liveness.Disposable = true
			m.Liveness.Automatic = automatic
			_ = meta.ChangeMember(c.T.Context(), meta.Members(), m) // the next round retries
		case ok && replicas == 0:
			c.markLeaving(m)
		}
		return !ok
	}, "the member is removed")
}

// markLeaving skips the wait for m's backlog, if a running member other than m leads the metadata.
func (c *Cluster) markLeaving(m metastore.Member) {
	for _, other := range c.members {
		if other.node != nil && other.Name != m.Name && other.node.Readiness().Ready() {
			meta := other.node.Internals().Meta
			judged := metastore.Judged{Term: meta.GroupStatus().Term, Departures: meta.Departures()}
			_ = meta.MarkLeaving(c.T.Context(), m.Node, m.Nonce, judged) // fails on a follower
		}
	}
}
