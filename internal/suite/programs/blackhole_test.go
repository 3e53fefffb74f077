//go:build integration

package programs

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/raftlog"
)

// loseLargeMessages loses all that a leader's node sends above 1,400 bytes, while the load goes on. A large
// record must commit on another leader, and a problem must name the node.
func (p *program) loseLargeMessages() {
	if !p.settles() {
		return
	}
	// A leader does not resign in favor of nodes that have stalled themselves, as in an earlier step.
	p.await(20*time.Minute, "earlier stalls end", func() string {
		if nodes := p.stalledNodes(p.helper(-1)); len(nodes) > 0 {
			return fmt.Sprint(nodes)
		}
		return ""
	})

	topic := fmt.Sprint("large-", len(p.script))
	p.insist(topic+" exists", func(ctx context.Context, n *stele.Node) error {
		_, err := n.EnsureTopic(ctx, topic, stele.TopicConfig{Partitions: 1, Replicas: 3})
		return err
	})
	leader := p.awaitLeader(topic)
	other := p.helper(leader)
	producer, err := p.c.Node(other).NewProducer(stele.ProducerConfig{})
	require.NoError(p.c.T, err)

	p.note("    %s leads %s, and its large messages are lost", p.name(leader), topic)
	p.holes.Limit(p.c.Member(leader).Addr, 1400)
	defer p.holes.Heal()

	// The promise of 30 s holds for the default ticks and links that lose nothing else.
	ctx, cancel := context.WithTimeout(p.c.T.Context(), time.Minute)
	defer cancel()
	began := time.Now()
	_, err = producer.Produce(ctx, topic, stele.Record{Value: make([]byte, 4000)})
	require.NoError(p.c.T, err, "seed %d", p.seed)
	require.NoError(p.c.T, producer.Close(ctx))

	took := time.Since(began)
	p.note("    a large record took %v", took)
	if took >= 10*time.Second { // otherwise an ordinary election came first
		p.await(time.Minute, "the stall is listed", func() string {
			if nodes := p.stalledNodes(other); !slices.Contains(nodes, p.name(leader)) {
				return fmt.Sprint("listed are ", nodes)
			}
			return ""
		})
	}
	p.c.Sleep(shortOrLong(p.rng))
}

// awaitLeader returns the member that leads a topic with one partition.
func (p *program) awaitLeader(topic string) int {
	leads := func(s stele.PartitionStatus) bool { return s.Topic == topic && s.Role == raftlog.RoleLeaderActive }

	var leaders []int
	p.await(time.Minute, topic+" has a leader", func() string {
		leaders = p.members(func(i int) bool { return slices.ContainsFunc(p.c.Node(i).Status().Partitions, leads) })
		if len(leaders) != 1 {
			return fmt.Sprint("it is led by ", leaders)
		}
		return ""
	})
	return leaders[0]
}

// stalledNodes returns the nodes that member i lists under replication_stalled.
func (p *program) stalledNodes(i int) (names []string) {
	problems, err := p.c.Node(i).Problems(p.c.T.Context())
	require.NoError(p.c.T, err)
	for _, problem := range problems {
		if problem.Code == "replication_stalled" {
			names = append(names, problem.Subject.Node)
		}
	}
	return names
}
