package raftlog_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
)

// Node 1 has its own timing and leads every group, as it may in a rolling restart.
func TestMixedTiming(t *testing.T) {
	for _, tc := range []struct {
		name   string
		groups int
		timing raftlog.Config
	}{
		{"longer tick on a crowded host", 96, raftlog.Config{Tick: 4 * tick}},
		{"tick above the others' timeout", 4, raftlog.Config{Tick: 4 * election}},
		{"more ticks", 4, raftlog.Config{Tick: tick, ElectionTicks: 100, HeartbeatTicks: 30}},
		{"shorter tick", 4, raftlog.Config{Tick: tick / 10}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := &sleepy{cluster: newCluster(t, 1, 3, tc.groups)}
				odd := c.nodes[0]
				c.config = func(cfg *raftlog.Config) {
					cfg.Sleep = func() bool { return true }
					if cfg.Node == odd.id {
						cfg.Tick, cfg.ElectionTicks, cfg.HeartbeatTicks = tc.timing.Tick, tc.timing.ElectionTicks, tc.timing.HeartbeatTicks
					}
				}
				defer c.stopAll()
				c.startAll()
				oddTimeout, _ := odd.host.ElectionTimeout()
				longest := max(election, oddTimeout)

				// Whichever node leads, it keeps its groups, busy or idle.
				for _, n := range c.nodes[:2] {
					c.within(time.Minute, "leaders", c.ledBy(c.nodes))
					virtual.Sleep(election)
					for _, g := range c.groups {
						if l := c.leader(g); l != n {
							go func() { _ = l.group(g).TransferLeadership(t.Context(), replicaOf(g, n.id)) }()
						}
					}
					c.within(election, "transfers", c.ledBy([]*node{n}))
					elections := c.total(electionsWon)
					c.runBusy(5*electionTicks, nil)
					virtual.Sleep(2 * longest)
					require.Equal(t, tc.groups-1, n.host.Stats().GroupsAsleep)
					c.runBusy(electionTicks, nil)
					require.Equal(t, elections, c.total(electionsWon))
					require.True(t, c.ledBy([]*node{n})())
				}

				// A crash is noticed within the longest timeout.
				c.stop(c.nodes[1])
				c.within(4*longest, "new leaders", c.ledBy(slices.Delete(slices.Clone(c.nodes), 1, 2)))
			})
		})
	}
}
