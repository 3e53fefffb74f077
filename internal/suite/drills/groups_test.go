//go:build integration

package drills

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic"
)

var groupDrills = []drill{{
	code:    "groups_crowded",
	subject: stele.ProblemSubject{Topic: reserved.Coordinators},
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 1)
		node := f.Node(0)
		f.Create("t", stele.TopicConfig{Partitions: 100})
		f.OK(node.NewConsumer(f.Ctx, stele.ConsumerConfig{Group: "running", Topics: []string{"t"}}))

		// It is enough to fill one coordinator.
		for i, created := 0, 0; created < 500; i++ {
			if name := fmt.Sprint("web-", i); topic.PartitionOf([]byte(name), reserved.CoordinatorPartitions) == 0 {
				require.NoError(t, node.ResetGroup(f.Ctx, name, "t", stele.FromStart()))
				created++
			}
		}

		return node, func() {
			dryRun := strings.ReplaceAll(printed(t, node, "groups_crowded", "group prune")[0], "'", "") // as a shell would
			require.Contains(t, mustRun(t, node, dryRun), "groups deleted: 0\n")

			time.Sleep(2 * time.Minute)
			dryRun = strings.Replace(dryRun, "24h", "1m", 1)
			require.Contains(t, mustRun(t, node, dryRun), "groups deleted: 500\n")
			require.Equal(t, "deleted 500 groups, and kept 1 that may be in use\n", mustRun(t, node, strings.Replace(dryRun, " -dry-run", "", 1)))
		}
	},
}}
