//go:build integration

package release

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

// checkFleet opens the cluster of fleet.go, if the fixture in dir has it. A disposable member that took its
// directory for that of a removed one would join again, and quarantine its replicas.
func checkFleet(t *testing.T, dir string) {
	if !has(dir, FleetDir) {
		return
	}

	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()

	var nodes []*stele.Node
	for _, cfg := range FleetConfigs(dir) {
		node, err := stele.Open(ctx, cfg)
		require.NoError(t, err)
		defer node.Abort()
		nodes = append(nodes, node)
	}

	for _, node := range nodes {
		require.NoError(t, node.WaitReady(ctx))
		require.Len(t, node.Members(), len(nodes))
		for _, m := range node.Members() {
			require.Equal(t, m.Name != FixedMember, m.Liveness.Disposable, m.Name)
		}

		kept, err := node.Quarantine(ctx)
		require.NoError(t, err)
		require.Empty(t, kept)

		for part := range uint32(Partitions) {
			checkPartition(ctx, t, node, stele.TopicPartition{Topic: LiveTopic, Partition: part}, Records)
		}
	}
}
