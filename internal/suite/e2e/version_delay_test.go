//go:build integration

package e2e

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
)

// Groups, queues and transactions wait for the version, so it is part of a new
// cluster's startup time.
func TestNewClusterReachesItsVersionSoonAfterReady(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		testcluster.Run(t, testcluster.Options{Nodes: nodes}, func(c *testcluster.Cluster) {
			c.StartAll()
			c.WaitReady()
			c.Sleep(300 * time.Millisecond)
			info, err := c.Node(0).DescribeCluster(c.T.Context())
			require.NoError(c.T, err)
			require.EqualValues(c.T, metastore.NewestVersion, info.Version, "%d nodes", nodes)
		})
	}
}
