//go:build integration

package e2e

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/raftlog"
)

// departure returns a member's decommissioning state in another member's metadata.
func departure(c *testcluster.Cluster, at int, node stele.NodeID) stele.Departure {
	c.T.Helper()
	for _, m := range c.Node(at).Members() {
		if m.Node == node {
			return m.Liveness.Departure
		}
	}
	c.T.Fatalf("%v is no member", node)
	return 0
}

// A decommission is canceled under load at each step: before any move, while a new replica is a
// learner, in a joint configuration, with no replicas left, while waiting for a dead node's
// backlog, after the leadership transfer, and just before removal. Each time, the node stays a
// voter, accepts records and regains its share of replicas. No move is left over and no
// acknowledged record is lost.
//
// Property: D1, D3
func TestADecommissionIsTakenBackAtEachStep(t *testing.T) {
	longtest.Skip(t)
	// A leader that knows the backlog marks the node in its next pass, which may come right
	// after the last move. If it hears of the backlog last, that pass is a second away.
	backlog := &callFilter{method: membership.MethodBacklog}
	testcluster.Run(t, testcluster.Options{Seed: 113, Config: backlog.config}, func(c *testcluster.Cluster) {
		t := c.T
		fourth, l, load := startFourVoters(c)
		load.Stop()
		load = l.StartLoad(1, 4, 200*time.Millisecond)
		settled := func(at, leaver int) bool {
			return holds(c, leaver, "orders") == 3 && moving(c, at, "orders") == 0
		}
		c.Eventually(func() bool { return settled(0, fourth) }, "all have their share")
		var groups []raftlog.GroupID
		for _, p := range partitions(c, 0, "orders") {
			groups = append(groups, p.Group)
		}
		until := func(is func(raftlog.ConfState) bool) {
			t.Helper()
			for begun := time.Now(); !slices.ContainsFunc(groups, func(g raftlog.GroupID) bool { return is(c.Conf(g)) }); c.Sleep(100 * time.Microsecond) {
				require.Less(t, time.Since(begun), time.Minute)
			}
		}
		learns := func(conf raftlog.ConfState) bool { return len(conf.Learners) > 0 }
		joint := func(conf raftlog.ConfState) bool { return len(conf.VotersOutgoing) > 0 }
		for _, step := range []struct {
			name  string
			leads bool // the metadata; else who is asked does
			until func(d *stele.Decommission, leaver int)
		}{
			{"it has just begun", true, func(*stele.Decommission, int) {}},
			{"a learner is filled", true, func(*stele.Decommission, int) { until(learns) }},
			{"a configuration is joint", false, func(*stele.Decommission, int) { until(joint) }},
			{"no partition is left", false, func(d *stele.Decommission, _ int) {
				progresses(c, d, func(at stele.Progress) bool { return at.Replicas == 0 })
			}},
			{"it is dead, and has not answered", false, func(d *stele.Decommission, leaver int) {
				c.PowerLoss(leaver) // before it was asked
				progresses(c, d, func(at stele.Progress) bool { return at.Replicas == 0 })
				c.Sleep(40 * time.Second)
			}},
			{"it has handed the metadata over", true, func(_ *stele.Decommission, leaver int) {
				for at := leaver; at == leaver || at < 0; at = c.MetadataLeader() {
					c.Sleep(time.Millisecond)
				}
			}},
			{"its removal is next", false, func(d *stele.Decommission, _ int) {
				progresses(c, d, func(at stele.Progress) bool { return at.Replicas == 0 })
				backlog.to()
				progresses(c, d, func(at stele.Progress) bool { return at.Step == stele.StepMark })
			}},
		} {
			leaver := c.MetadataLeader()
			asked := (leaver + 1) % c.Size()
			if !step.leads {
				asked, leaver = leaver, asked
				backlog.to(c.Member(asked).Name)
			}
			node := c.Node(leaver).Status().Node
			d := decommission(t.Context(), c, asked, leaver, stele.DecommissionOptions{})
			step.until(d, leaver)
			require.Equal(t, stele.Drains, departure(c, asked, node), step.name)
			require.NoError(t, d.Cancel(t.Context()), step.name)
			require.ErrorIs(t, d.Wait(t.Context()), stele.ErrDecommissionCancelled, step.name)
			backlog.to()
			if c.Node(leaver) == nil {
				c.Start(leaver)
			}
			c.Eventually(func() bool { return c.Node(leaver).Readiness().Ready() && settled(asked, leaver) }, step.name+": it has its share again")
			c.Sleep(5 * time.Second)
			for i := range c.Size() {
				require.Equal(t, stele.Stays, departure(c, i, node), step.name)
				require.Empty(t, c.Node(i).Decommissions(), step.name)
				require.Equal(t, stele.SeatVoter, seat(c, i, leaver), step.name)
			}
			require.True(t, settled(asked, leaver), "%s: it lost them again", step.name)
			p, err := c.Node(leaver).NewProducer(stele.ProducerConfig{})
			require.NoError(t, err)
			for partition := range uint32(len(groups)) {
				_, err := p.ProduceTo(t.Context(), "orders", partition, stele.Record{Value: fmt.Appendf(nil, "%s %d", step.name, partition)})
				require.NoError(t, err, "%s: %s takes records in", step.name, c.Member(leaver).Name)
			}
			require.NoError(t, p.Close(t.Context()))
		}
		load.Stop()
		for i := range c.Size() {
			l.Verify(i)
		}
	})
}

// progresses waits until a running decommission reaches the given state.
func progresses(c *testcluster.Cluster, d *stele.Decommission, is func(stele.Progress) bool) {
	c.T.Helper()
	for begun := time.Now(); ; c.Sleep(time.Millisecond) {
		at, err := d.Progress()
		require.NoError(c.T, err)
		require.False(c.T, at.Done, "it was missed")
		if is(at) {
			return
		}
		require.Less(c.T, time.Since(begun), 2*time.Minute, "%v", at)
	}
}

// A voter is marked leaving while a fourth node is about to be promoted. That node and the leader
// are then lost. The leaving node stays a voter until another joins or the decommission is
// forced, which survives leader changes.
//
// Property: D2
func TestTheFloorHoldsAfterTheMark(t *testing.T) {
	longtest.Skip(t)
	for _, c := range []struct {
		name  string
		seed  uint64
		opts  stele.DecommissionOptions // of its beginning
		helps func(c *testcluster.Cluster, leaver int)
	}{
		{"another node joins", 171, stele.DecommissionOptions{}, func(c *testcluster.Cluster, _ int) { c.Start(c.Add()) }},
		{"a person forces it", 172, stele.DecommissionOptions{}, func(c *testcluster.Cluster, leaver int) {
			decommission(c.T.Context(), c, 0, leaver, stele.DecommissionOptions{Force: true})
		}},
		{"it was forced", 173, stele.DecommissionOptions{Force: true}, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			for seed := c.seed; !floorAfterMark(t, seed, c.opts, c.helps); seed += 10 {
				require.Less(t, seed, c.seed+200, "its vote came before the mark each time")
			}
		})
	}
}

// floorAfterMark runs the scenario. It reports false if the fourth node was promoted before the
// mark, or its promotion was already proposed. That race exists because the node requests
// promotion every two seconds and the leader checks every second.
func floorAfterMark(t *testing.T, seed uint64, opts stele.DecommissionOptions, helps func(*testcluster.Cluster, int)) (tried bool) {
	testcluster.Run(t, testcluster.Options{Seed: seed}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		c.Sleep(5 * time.Second) // the cluster's version is raised
		fourth := c.Add()
		c.Start(fourth)
		c.Eventually(func() bool { return seat(c, 0, fourth) == stele.SeatLearner }, "it learns")
		const leads, leaver = 1, 2
		if c.MetadataLeader() != leads { // who leads lets nobody vote for 12 s
			require.NoError(t, c.Node(0).TransferLeadership(t.Context(), stele.TopicPartition{}, c.Member(leads).Name))
		}
		node := c.Node(leaver).Status().Node
		d := decommission(t.Context(), c, 0, leaver, opts)
		for begun := time.Now(); departure(c, leads, node) < stele.Leaves; c.Sleep(time.Millisecond) {
			require.Less(t, time.Since(begun), time.Minute, "it is marked")
		}
		changing := c.Node(leads).Status().Metadata.ConfPending // what is in its log outlives its power
		if tried = !changing && seat(c, leads, fourth) == stele.SeatLearner && seat(c, leads, leaver) == stele.SeatVoter; !tried {
			return
		}
		c.PowerLoss(fourth)
		c.PowerLoss(leads)
		c.Start(leads)
		if helps != nil {
			c.Sleep(3 * time.Minute)
			for i := range fourth {
				require.Equal(t, stele.Leaves, departure(c, i, node))
				require.Equal(t, stele.SeatVoter, seat(c, i, leaver))
			}
			at, err := d.Progress()
			require.NoError(t, err)
			require.Len(t, at.Blocked, 1)
			require.Equal(t, stele.BlockVoters, at.Blocked[0].Code)
			require.ErrorIs(t, d.Cancel(t.Context()), stele.ErrRefused, "it is too late for that")
			helps(c, leaver)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		require.NoError(t, d.Wait(ctx))
		require.NotEqual(t, stele.SeatVoter, seat(c, 0, leaver))
		c.Eventually(func() bool { return c.Node(leaver).Readiness().Code == stele.Removed }, "it knows")
	})
	return tried
}
