//go:build integration

package e2e

import (
	"bytes"
	"context"
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

func TestANodeLogsToSlog(t *testing.T) {
	var out bytes.Buffer
	config := func(cfg *stele.Config) {
		cfg.LogHandler = slog.NewJSONHandler(&out, &slog.HandlerOptions{AddSource: true})
	}
	testcluster.Run(t, testcluster.Options{Nodes: 1, Config: config}, func(c *testcluster.Cluster) {
		c.StartAll()
		cfg := c.Config(0)
		cfg.Logger = zap.NewNop()
		_, err := stele.Open(context.Background(), cfg)
		require.ErrorContains(c.T, err, "Config.LogHandler = \"*slog.JSONHandler\": want nil when Logger is set")
	})
	require.Contains(t, out.String(), `"msg":"bootstrapped the cluster","node":"node-1","logger":"membership"`)
	require.Contains(t, out.String(), `genesis.go`)
}
