//go:build integration

package daemon

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

func TestOnlyAnAutomaticRemovalAsksForARestart(t *testing.T) {
	options := testcluster.Options{Nodes: 4, Config: func(cfg *stele.Config) { cfg.Disposable = true }}
	for automatic, status := range map[bool]int{true: cmdline.ExitFailed, false: cmdline.ExitRemoved} {
		testcluster.Run(t, options, func(c *testcluster.Cluster) {
			c.StartAll()
			c.Isolate(3)
			c.RemoveSilent(0, c.Node(3).Status().Node, automatic)
			c.Rejoin(3)

			d := &Daemon{Node: c.Node(3), Log: zap.NewNop(), flags: &Flags{Config: stele.Config{Disposable: true}}}
			require.Equal(c.T, status, cmdline.ExitCode(d.Watch(c.T.Context(), nil)))
		})
	}
}
