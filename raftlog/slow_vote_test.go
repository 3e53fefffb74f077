package raftlog_test

import (
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// A saturated journal delays votes by more than the election timeout without
// counting as stalled.
func TestElectionCompletesWithSlowSyncs(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 1)
		defer c.stopAll()
		c.must(1, "before")
		c.stop(c.leader(1))
		for _, n := range c.nodes {
			n.disk.SetHook(func(op simfs.Op) error {
				if op.Kind == simfs.OpSync && strings.HasSuffix(op.Path, ".journal") {
					virtual.Sleep(12 * tick)
				}
				return nil
			})
		}
		virtual.Sleep(60 * election) // votes may split many times
		c.must(1, "after")
	})
}
