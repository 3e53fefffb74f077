//go:build integration

package programs

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

// A forwarder is a workload that passes its input on from a stored position.
type forwarder interface {
	// output returns the values that it has passed on.
	output(ctx context.Context, n *stele.Node) ([]string, error)
}

// recoverByForce restarts a finished cluster of three, lets one member fall behind in
// some partitions, and makes it the only survivor. Records may then be lost or repeated,
// but none that is written afterwards may be skipped.
//
// Property: G4
func (p *program) recoverByForce() {
	members := p.members(p.any)
	p.trials = slices.DeleteFunc(p.trials, func(r *trial) bool { _, ok := r.workload.(forwarder); return !ok })
	if len(members) != 3 || len(p.trials) == 0 {
		return
	}
	c, survivor := p.c, pick(p.rng, members)
	for _, r := range p.trials {
		r.reopen()
	}
	for _, i := range members {
		p.start(i)
	}
	c.Sleep(20 * time.Second)
	unheard := p.helper(survivor)
	p.note("%s stops hearing %s, and then survives alone", p.name(survivor), p.name(unheard))
	c.Net.Cut(c.Member(unheard).Addr, c.Member(survivor).Addr)
	c.Sleep(20 * time.Second)
	c.PowerLossAll()
	for _, r := range p.trials {
		r.end()
		r.reopen()
		r.stopWriting()
	}
	survey, err := stele.SurveyDir(c.Config(survivor))
	require.NoError(c.T, err, "seed %d", p.seed)
	plan, err := stele.PlanRecovery(survey)
	require.NoError(c.T, err, "seed %d", p.seed)
	require.NoError(c.T, stele.ApplyRecovery(c.Config(survivor), plan), "seed %d", p.seed)
	c.Recovered(survivor)
	c.Start(survivor)
	c.WaitReady()
	for _, r := range p.trials {
		// Enough to pass some of the positions that were stored before.
		written := produceToAll(c.T.Context(), p, c.Node(survivor), r.topics()[0].name, 1+p.rng.IntN(12))
		r.startClients(survivor)
		p.insist(r.name+" skips no new record", func(ctx context.Context, n *stele.Node) error {
			output, err := r.workload.(forwarder).output(ctx, n)
			for _, v := range written {
				if err == nil && !slices.Contains(output, v) {
					return fmt.Errorf("%q is missing", v)
				}
			}
			return err
		})
		if w, ok := r.workload.(*bankWorkload); ok {
			w.checkRecovered(c.Node(survivor))
		}
		c.T.Logf("%s: %d records after a forced recovery", r.name, len(written))
	}
}

// produceToAll writes count records to each partition of a topic and returns their values.
func produceToAll(ctx context.Context, p *program, n *stele.Node, topic string, count int) (values []string) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	t, err := n.DescribeTopic(ctx, topic)
	require.NoError(p.c.T, err, "seed %d", p.seed)
	producer, err := n.NewProducer(stele.ProducerConfig{})
	require.NoError(p.c.T, err, "seed %d", p.seed)
	defer producer.Close(ctx)
	for _, partition := range t.Partitions {
		for i := range count {
			v := fmt.Sprintf("recovered.%d.%d", partition.Index, i)
			_, err := producer.ProduceTo(ctx, topic, partition.Index, stele.Record{Value: []byte(v)})
			require.NoError(p.c.T, err, "seed %d", p.seed)
			values = append(values, v)
		}
	}
	return values
}
