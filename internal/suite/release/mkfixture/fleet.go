package main

import (
	"context"
	"slices"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/suite/release"
	"github.com/stelelog/stele/metastore"
)

// writeFleet writes the cluster of release's fleet.go. If crash is set, its nodes run until the process exits.
func writeFleet(ctx context.Context, dir string, crash bool) {
	var nodes []*stele.Node
	for _, cfg := range release.FleetConfigs(dir) {
		nodes = append(nodes, must(stele.Open(ctx, cfg)))
	}

	unmarked := func(m stele.Member) bool { return m.Name != release.FixedMember && !m.Liveness.Disposable }
	await(func() bool {
		c, err := nodes[0].DescribeCluster(ctx)
		return err == nil && c.Version == metastore.NewestVersion && !slices.ContainsFunc(nodes[0].Members(), unmarked)
	})
	check(fill(ctx, nodes[0], release.LiveTopic))

	if !crash {
		for _, node := range nodes {
			check(node.Close(ctx))
		}
	}
}
