package raftlog_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
)

// Property: S6
func TestRemovalsUseOnlyAPartOfTheReserve(t *testing.T) {
	large := "removal" + strings.Repeat("r", 100<<10)

	for name, tc := range map[string]struct {
		leader, followers int64 // their room, in bytes
		accepted          []string
	}{
		"all have room":              {6 << 20, 6 << 20, []string{"removal", large, "essential"}},
		"the leader has little room": {2 << 20, 6 << 20, []string{"removal", "essential"}},
		"the leader has no room":     {0, 6 << 20, []string{"essential"}},
		"the followers have no room": {6 << 20, 0, []string{"essential"}},
	} {
		t.Run(name, func(t *testing.T) {
			withFollowers(t, func(c *cluster, leader *node, followers []*node) {
				leaveRoom(tc.followers, followers...)
				virtual.Sleep(2 * election)
				leaveRoom(tc.leader, leader)
				virtual.Sleep(3 * election) // the leader looks for a successor

				for _, data := range []string{"record", "removal", large, "essential"} {
					if err := leader.propose(2, data).Err; err != nil {
						require.ErrorAs(c.t, err, new(*raftlog.DiskFullError))
					}
				}

				for _, n := range c.nodes {
					n.host.SetDiskFull(nil)
				}
				require.Equal(c.t, tc.accepted, c.settle(2)[1:])
			})
		})
	}
}
