//go:build integration

package longwork

import (
	"fmt"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

// An event is something ordinary that recurs.
type event struct {
	name string
	// perLength returns how often it happens within the undisturbed length of the work.
	perLength func(*cluster) int
	// happen makes it happen for the nth time, counted from 0, on the test's goroutine.
	happen func(c *cluster, w work, n int)
}

const (
	// several is not a multiple of the number of replicas, or a leadership would be back in place after each length.
	several         = 7
	writesPerLength = 30
	// restartsPerLength is how often each member restarts.
	restartsPerLength = 2
	livingTenants     = 3
)

var events = []event{
	{"writes", func(*cluster) int { return writesPerLength }, (*cluster).writeSteadily},
	{"deletions", func(*cluster) int { return several }, (*cluster).replaceTenant},
	{"partitions", func(*cluster) int { return several }, (*cluster).addPartition},
	{"transfers", func(*cluster) int { return several }, (*cluster).transferLeaderships},
	{"restarts", func(c *cluster) int { return restartsPerLength * c.members }, (*cluster).restartNext},
}

// writeSteadily appends to the orders, whose oldest records expire meanwhile, and to the subject of the work.
func (c *cluster) writeSteadily(w work, n int) {
	if n == 0 {
		retention := stele.Retention{Bytes: int64(max(c.bytes, segmentBytes))}
		if c.holds {
			retention = stele.Retention{Age: c.length / several}
		}
		must(c.app.SetRetention(c.call(), orders, retention))(c)
	}

	for partition := range c.partitions {
		c.fill(orders, partition, int(c.written*float64(c.bytes)/writesPerLength))
	}
	if w.write != nil {
		w.write(n)
	}
}

// replaceTenant creates a small topic, and deletes the oldest of its kind.
func (c *cluster) replaceTenant(_ work, n int) {
	c.addTenant(livingTenants+n, 0)

	require.NoError(c.t, c.app.DeleteTopic(c.call(), c.tenants[0]))
	c.tenants = c.tenants[1:]
}

func (c *cluster) addTenant(n, bytes int) {
	topic := fmt.Sprint("tenant-", n)
	c.create(topic, stele.TopicConfig{})
	c.fill(topic, 0, bytes)
	c.tenants = append(c.tenants, topic)
}

// addPartition adds a partition to the orders, and writes to it.
func (c *cluster) addPartition(_ work, n int) {
	added := c.partitions + uint32(n)
	must(c.app.AddPartitions(c.call(), orders, added+1))(c)
	c.fill(orders, added, 0)
}

// transferLeaderships passes the leadership of the metadata and of every partition to another member.
func (c *cluster) transferLeaderships(_ work, n int) {
	names := map[stele.NodeID]string{}
	for _, m := range c.Node(0).Members() {
		names[m.Node] = m.Name
	}

	// A member that is leaving or catching up may refuse.
	transferred := 0
	transfer := func(of stele.TopicPartition, to string) {
		if c.Node(0).TransferLeadership(c.call(), of, to) == nil {
			transferred++
		}
	}

	transfer(stele.TopicPartition{}, nameOf(n%c.members))
	for _, topic := range c.Node(0).Topics() {
		for _, p := range topic.Partitions {
			next := p.Replicas[(n+1)%len(p.Replicas)]
			transfer(stele.TopicPartition{Topic: topic.Name, Partition: p.Index}, names[next.Node])
		}
	}
	require.Positive(c.t, transferred)
}

// restartNext restarts one member, as a deploy does that waits only for readiness.
func (c *cluster) restartNext(_ work, n int) {
	member := n % c.members
	if c.isAboutToLeave(member) {
		return // it could not start again
	}

	rate := c.disk(member).readRate.Load()
	c.Stop(member)
	time.Sleep(c.downtime)

	c.Restart(member)
	c.WaitReady(member)
	c.disk(member).readRate.Store(rate)
	if c.onStart != nil {
		c.onStart(member)
	}
}

// isAboutToLeave reports whether a decommission has moved all replicas off a member.
func (c *cluster) isAboutToLeave(member int) bool {
	node := c.Node(member)
	draining := slices.ContainsFunc(node.Members(), func(m stele.Member) bool {
		return m.Name == node.Name() && m.Liveness.Draining()
	})
	return node.Readiness().Code == stele.Removed || (draining && len(node.Status().Partitions) == 0)
}
